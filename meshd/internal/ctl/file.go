package ctl

import (
	"context"
	"errors"
	"net/http"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// This file serves meshd export, plan and apply, which work on the organisation file (docs/reference/organisation-file.md).
// That file declares the issuers, the ACL and the sites of an organisation. Export returns the present state as such a
// file, plan compares an edited file with that state, and apply puts the differences into effect.

// ExportedFile is the answer to ExportFile.
type ExportedFile struct {
	core.OrganisationFile
	Outside []string `json:"outside,omitempty"` // the settings that no file sets; see core.Trust.OutsideFile
}

// NewFile is the request of PlanFile and ApplyFile.
type NewFile struct {
	core.OrganisationFile
	core.FileOptions
}

// FilePlan is the answer to PlanFile.
type FilePlan struct {
	core.FilePlan
	Outside []string `json:"outside,omitempty"` // as in ExportedFile
}

// AppliedFile is the answer to ApplyFile.
type AppliedFile struct {
	Tickets []Ticket `json:"tickets,omitempty"`
	Grants  []Grant  `json:"grants,omitempty"`
}

func (s *Server) exportFile(ctx context.Context, _ None) (ExportedFile, error) {
	f, err := s.Trust.ExportFile(ctx)
	if err != nil {
		return ExportedFile{}, err
	}
	return ExportedFile{f, s.Trust.OutsideFile(ctx)}, nil
}

func (s *Server) planFile(ctx context.Context, in NewFile) (FilePlan, error) {
	plan, err := s.Trust.PlanFile(ctx, in.OrganisationFile, in.FileOptions)
	if err != nil {
		return FilePlan{}, refusedDocument(err)
	}
	return FilePlan{plan, s.Trust.OutsideFile(ctx)}, nil
}

func (s *Server) applyFile(ctx context.Context, in NewFile) (out AppliedFile, _ error) {
	applied, err := s.Trust.ApplyFile(ctx, in.OrganisationFile, in.FileOptions)
	if errors.Is(err, core.ErrStaleFile) || errors.Is(err, core.ErrNotReviewed) {
		return out, &Error{Status: http.StatusConflict, Message: err.Error(), Hint: "meshd plan shows the present differences"}
	}
	for _, t := range applied.Tickets {
		out.Tickets = append(out.Tickets, TicketOf(t))
	}
	status := s.Mesh.Status()
	for _, w := range applied.Grants {
		out.Grants = append(out.Grants, grantIn(status, w))
	}
	return out, err
}
