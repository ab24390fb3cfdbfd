package ctl

// The routes of the control socket, for the server and the client. docs/reference/control-socket.md describes them.
// With membersOnly, a gateway that was removed from the mesh refuses the call. within replaces the default limits for
// the size of the request and the time of the answer. A paper is a certificate signing request for the root CA.
var (
	GetAbout  = newCall("GET /v1/about", (*Server).about)
	GetStatus = newCall("GET /v1/status", (*Server).getStatus)
	GetHealth = newCall("GET /v1/health", (*Server).health)
	GetRoutes = newCall("GET /v1/routes", (*Server).routes)
	GetNames  = newCall("GET /v1/names", (*Server).names)
	Reload    = newCall("POST /v1/reload", (*Server).reload)
	Drain     = newCall("PUT /v1/drain", membersOnly((*Server).drain))
	Undrain   = newCall("DELETE /v1/drain", (*Server).undrain)

	GetMatrix   = newCall("GET /v1/matrix", (*Server).matrix)
	MatrixHosts = newCall("POST /v1/matrix/hosts", (*Server).hosts)
	SendPing    = newCall("POST /v1/ping", (*Server).ping)
	Connect     = newCall("POST /v1/connect", (*Server).connect).within(bounds{maxBody, connectTimeout})
	Diagnose    = newCall("POST /v1/diagnose", (*Server).diagnose)
	GetFindings = newCall("GET /v1/findings", (*Server).findings)
	Impair      = newCall("POST /v1/impair", (*Server).impair).within(surveyBounds)
	Measure     = newCall("POST /v1/measure", (*Server).measure).within(surveyBounds)

	ListRouteSets  = newCall("GET /v1/routesets", (*Server).listSets)
	GetRouteSet    = newCall("GET /v1/routesets/{name}", (*Server).getSet)
	PutRouteSet    = newCall("PUT /v1/routesets/{name}", (*Server).putSet)
	DeleteRouteSet = newCall("DELETE /v1/routesets/{name}", (*Server).deleteSet)
	ListPeerKeys   = newCall("GET /v1/peerkeys", (*Server).listPeerKeys)
	ReplacePeerKey = newCall("POST /v1/peerkeys/{name}", (*Server).replacePeerKey)

	ListTickets  = newCall("GET /v1/tickets", (*Server).listTickets)
	CreateTicket = newCall("POST /v1/tickets", membersOnly((*Server).ticket))
	CancelTicket = newCall("DELETE /v1/tickets/{name}", (*Server).cancelTicket)
	ListGrants   = newCall("GET /v1/grants", (*Server).listGrants)
	AddGrant     = newCall("POST /v1/grants", membersOnly((*Server).grant))
	ReleaseGrant = newCall("DELETE /v1/grants", membersOnly((*Server).releaseGrant))
	MoveGrant    = newCall("POST /v1/grants/move", membersOnly((*Server).moveGrant))
	PlanRemoval  = newCall("GET /v1/members/{name}", (*Server).planRemoval)
	RemoveMember = newCall("DELETE /v1/members/{name}", membersOnly((*Server).removeMember))

	AddIssuer = newCall("PUT /v1/issuers/{name}", membersOnly((*Server).addIssuer))
	Leave     = newCall("POST /v1/leave", (*Server).leave)
	Recover   = newCall("POST /v1/recover", (*Server).recoverMesh)
	GetAudit  = newCall("GET /v1/audit", (*Server).audit)

	Policy        = newCall("GET /v1/policy", (*Server).policy)
	PolicyHits    = newCall("GET /v1/policy/hits", (*Server).policyHits)
	CheckPolicy   = newCall("POST /v1/policy", (*Server).checkPolicy).within(policyBounds)
	SetPolicy     = newCall("PUT /v1/policy", membersOnly((*Server).setPolicy)).within(policyBounds)
	ConfirmPolicy = newCall("POST /v1/policy/confirm", (*Server).confirmPolicy)
	TestPolicy    = newCall("POST /v1/verdict", (*Server).testPolicy).within(policyBounds)

	GetDocument  = newCall("GET /v1/document", (*Server).document)
	PlanDocument = newCall("POST /v1/document", (*Server).planDocument).within(policyBounds)
	RevokeIssuer = newCall("DELETE /v1/issuers/{name}", membersOnly((*Server).revokeIssuer))

	ExportFile = newCall("GET /v1/file", (*Server).exportFile).within(fileBounds)
	PlanFile   = newCall("POST /v1/file", (*Server).planFile).within(fileBounds)
	ApplyFile  = newCall("PUT /v1/file", membersOnly((*Server).applyFile)).within(fileBounds)

	ExportAuthority    = newCall("POST /v1/authority", (*Server).exportAuthority)
	ImportAuthority    = newCall("PUT /v1/authority", (*Server).importAuthority)
	DeleteAuthority    = newCall("DELETE /v1/authority", (*Server).deleteAuthority)
	Request            = newCall("POST /v1/papers", membersOnly((*Server).signingRequest))
	Install            = newCall("PUT /v1/papers", membersOnly((*Server).install))
	RemoveOrganisation = newCall("DELETE /v1/organisations", membersOnly((*Server).removeOrganisation))
	Rotate             = newCall("POST /v1/rotate", membersOnly((*Server).rotate))
)

// calls are the routes that the server serves, besides routeEvents.
var calls = []route{
	GetAbout, GetStatus, GetHealth, GetRoutes, GetNames, Reload, Drain, Undrain,
	GetMatrix, MatrixHosts, SendPing, Connect, Diagnose, GetFindings, Impair, Measure,
	ListRouteSets, GetRouteSet, PutRouteSet, DeleteRouteSet, ListPeerKeys, ReplacePeerKey,
	ListTickets, CreateTicket, CancelTicket, ListGrants, AddGrant, ReleaseGrant, MoveGrant, PlanRemoval, RemoveMember,
	AddIssuer, Leave, Recover, GetAudit,
	Policy, PolicyHits, CheckPolicy, SetPolicy, ConfirmPolicy, TestPolicy,
	GetDocument, PlanDocument, RevokeIssuer,
	ExportFile, PlanFile, ApplyFile,
	ExportAuthority, ImportAuthority, DeleteAuthority, Request, Install, RemoveOrganisation, Rotate,
}

// routeEvents is the only route with a streamed response.
const routeEvents = "GET /v1/events"

// routeProfile is the only route whose response is not JSON.
const routeProfile = "GET /v1/profiles/{name}"

// Patterns returns "METHOD PATH" of every route.
func Patterns() []string {
	patterns := []string{routeEvents, routeProfile}
	for _, call := range calls {
		patterns = append(patterns, call.muxPattern())
	}
	return patterns
}
