package command

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// The environment variables with which meshd run joins before it starts, as in a container.
const (
	ticketVariable     = "MESHD_TICKET"
	ticketFileVariable = "MESHD_TICKET_FILE"
)

// joinFromEnvironment joins the mesh if the environment has a ticket. If the state directory has a gateway already, a
// different or unreadable ticket causes only a warning. The ticket's file may have been deleted after its use.
func joinFromEnvironment(cmd *cobra.Command, p *paths, c *conf.Config) error {
	text, file := os.Getenv(ticketVariable), os.Getenv(ticketFileVariable)
	switch {
	case text == "" && file == "":
		return nil
	case text != "" && file != "":
		return cli.Usage(fmt.Errorf("both %s and %s are set; want one", ticketVariable, ticketFileVariable))
	}
	source := cmp.Or(file, ticketVariable)
	ticket, err := environmentTicket(cmd, text, file)
	if err != nil {
		if _, statErr := os.Stat(filepath.Join(c.State, "certificate")); statErr != nil { // there is no gateway to start
			return err
		}
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: starting the gateway in %s without a ticket: %v\n", c.State, err)
		return nil
	}
	result, already, err := redeem(cmd, c, ticket, core.FirstGateway{}, joinTimeout)
	switch {
	case errors.Is(err, core.ErrStateExists):
		fmt.Fprintf(cmd.ErrOrStderr(), "warning: the ticket in %s is not used: %v\n", source, err)
	case err != nil:
		return explainJoin(err, p)
	case !already:
		fmt.Fprintf(cmd.ErrOrStderr(), "joined mesh %s as %s\n", result.Mesh, ticketHolders(result.Gateway, result.Site, 0, result.Ephemeral))
	}
	return nil
}

// environmentTicket parses the file, or the text if there is no file.
func environmentTicket(cmd *cobra.Command, text, file string) (core.Ticket, error) {
	if file != "" {
		b, err := readInput(cmd, file, maxTicket)
		if err != nil {
			return core.Ticket{}, fmt.Errorf("%s: %w", ticketFileVariable, err)
		}
		text = string(b)
	}
	source := cmp.Or(file, ticketVariable)
	ticket, err := parseTicket(text)
	if err != nil {
		return core.Ticket{}, fmt.Errorf("%s: %w", source, err)
	}
	if ticket.SitePrefix() != "" {
		return core.Ticket{}, cli.Hint(fmt.Errorf("%s: this ticket is for organisation %s, and names no site", source, ticket.Site()),
			"meshd join - --site SITE --prefix CIDR once, then start without the ticket")
	}
	return ticket, nil
}
