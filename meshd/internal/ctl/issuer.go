package ctl

import (
	"context"
	"net/http"
	"net/url"

	"github.com/planetmesh/planetmesh/overlay"
)

// Listing are members and tickets of an issuer: all of a kind, or those that a request is about.
type Listing struct {
	Version int                    `json:"version"`
	Members []overlay.Member       `json:"members,omitzero"`
	Tickets []overlay.TicketStatus `json:"tickets,omitzero"`
}

// issuerRequests are the routes that only an issuer serves. name is the path parameter.
var issuerRequests = map[string]func(i *overlay.Issuer, name string) (overlay.Removal, error){
	"GET /v1/grants": func(i *overlay.Issuer, _ string) (overlay.Removal, error) {
		return overlay.Removal{Members: i.Members()}, nil
	},
	"GET /v1/tickets": func(i *overlay.Issuer, _ string) (overlay.Removal, error) {
		return overlay.Removal{Tickets: i.Tickets()}, nil
	},
	"DELETE /v1/tickets/{name}": func(i *overlay.Issuer, id string) (overlay.Removal, error) {
		t, err := i.Cancel(id)
		return overlay.Removal{Tickets: []overlay.TicketStatus{t}}, err
	},
	"GET /v1/members/{name}":    (*overlay.Issuer).Removal,
	"DELETE /v1/members/{name}": (*overlay.Issuer).Remove,
}

func (s *Server) listing(r *http.Request) (any, error) {
	issuer, err := s.Issuer()
	if err != nil {
		return nil, err
	}
	out, err := issuerRequests[r.Pattern](issuer, r.PathValue("name"))
	return Listing{Version, out.Members, out.Tickets}, err
}

// Grants are the gateways that the daemon has certified.
func (c *Client) Grants(ctx context.Context) (out Listing, err error) {
	return out, c.do(ctx, http.MethodGet, "/v1/grants", nil, &out)
}

// Tickets are those that the daemon has made.
func (c *Client) Tickets(ctx context.Context) (out Listing, err error) {
	return out, c.do(ctx, http.MethodGet, "/v1/tickets", nil, &out)
}

// Cancel cancels a ticket.
func (c *Client) Cancel(ctx context.Context, id string) (out Listing, err error) {
	return out, c.do(ctx, http.MethodDelete, "/v1/tickets/"+url.PathEscape(id), nil, &out)
}

// Removal is what Remove would do.
func (c *Client) Removal(ctx context.Context, name string) (out Listing, err error) {
	return out, c.do(ctx, http.MethodGet, "/v1/members/"+url.PathEscape(name), nil, &out)
}

// Remove revokes a gateway or a site.
func (c *Client) Remove(ctx context.Context, name string) (out Listing, err error) {
	return out, c.do(ctx, http.MethodDelete, "/v1/members/"+url.PathEscape(name), nil, &out)
}

func (s *Server) narrow(r *http.Request) (any, error) {
	var req GrantRequest
	if err := readBody(r, &req); err != nil {
		return nil, err
	}
	issuer, err := s.Issuer()
	if err != nil {
		return nil, err
	}
	w, err := issuer.Withdraw(r.Context(), req.Overlay())
	return GrantOf(w), err
}

// Narrow removes prefixes and roles from the grant of a member.
func (c *Client) Narrow(ctx context.Context, req GrantRequest) (out Grant, err error) {
	return out, c.do(ctx, http.MethodDelete, "/v1/grants", req, &out)
}
