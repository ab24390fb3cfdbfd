package command

import (
	"slices"

	"github.com/spf13/cobra"
)

// withList returns the command that build makes, with a subcommand "list" that does the same. It is for a noun
// that prints its objects when it stands alone.
func withList(build func() *cobra.Command) *cobra.Command {
	cmd, list := build(), build()
	list.ResetCommands()
	list.Use, list.Aliases, list.Short, list.Long = "list", nil, "The same as meshd "+cmd.Name(), ""
	list.Hidden = !cmd.HasSubCommands()
	cmd.AddCommand(list)
	return cmd
}

// otherNumber maps the name of a noun to its singular or plural.
var otherNumber = map[string]string{
	"certificate": "certificates", "events": "event", "grants": "grant", "issuer": "issuers", "planet": "planets", "policy": "policies",
	"routes": "route", "routeset": "routesets",
}

// wordsOfOtherTools maps a command to what users of Tailscale, NetBird, Nebula or kubeadm may type for it.
var wordsOfOtherTools = map[string][]string{
	"ticket": {"invite", "token"}, "join": {"login", "enroll", "enrol"}, "run": {"up", "start", "serve", "daemon"},
	"leave": {"logout"}, "drain": {"down"}, "status": {"peers", "sites", "gateways", "info"}, "routes": {"whois"},
	"check": {"validate", "config"}, "policy": {"acl", "firewall"}, "events": {"log", "logs", "audit"},
	"doctor": {"netcheck", "diagnose"}, "bugreport": {"debug"},
}

// addSpellings lets the user type singular or plural, and "list" or "show" where a noun has only one of them.
func addSpellings(root *cobra.Command) {
	for _, noun := range root.Commands() {
		noun.SuggestFor = append(noun.SuggestFor, wordsOfOtherTools[noun.Name()]...)
		if other, ok := otherNumber[noun.Name()]; ok {
			noun.Aliases = append(noun.Aliases, other)
		}
		for _, verb := range noun.Commands() {
			other := map[string]string{"list": "show", "show": "list"}[verb.Use] // Use does not match if the verb takes arguments
			if other != "" && !slices.ContainsFunc(noun.Commands(), func(c *cobra.Command) bool { return c.Name() == other }) {
				verb.Aliases = append(verb.Aliases, other)
			}
		}
	}
}
