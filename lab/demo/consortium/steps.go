package main

import (
	"bytes"
	"context"
	"errors"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/overlay/core"
)

type step struct {
	title string
	run   action
}

const standby = "announce: [{prefix: 10.20.2.0/24, priority: 100}]\n"

func (c *consortium) steps() []step {
	return []step{
		{"Three organisations start closed, and apply their first files", c.found},
		{"uni adds a site", c.addLab},
		{"inst imports only a part of the mesh", c.limitImports},
		{"The founder appoints a second issuer of uni, which cannot sign", c.appoint},
		{"uni lists the second issuer, which closes a port", c.addSigner},
		{"The first administrator's stale file is refused", c.applyStaleFile},
		{"A pull request is checked without a daemon", c.checkPullRequest},
		{"A standby without local settings takes over", c.failOver},
		{"A laptop joins a pool", c.addLaptop},
		{"The laptop is stolen", c.stealLaptop},
		{"The next laptop joins with a new ticket", c.addNextLaptop},
		{"An unconfirmed change is rolled back", c.rollBack},
		{"The first signer's hardware is replaced", c.replaceSigner},
		{"An administrator leaves with a backup of a signer", c.depart},
		{"The remaining signer is restored from before that departure", c.restore},
		{"A gateway of the last release joins", c.addOldGateway},
		{"The gateway of the last release follows a change", c.changeWithOldGateway},
		{"The pool is deleted", c.deletePool},
	}
}

func (c *consortium) addSite(o *organisation, site string) {
	o.sites[site] = []string{"gw-" + site}
	c.endpoints = append(c.endpoints, &endpoint{host: site, site: site, organisation: o, address: netip.MustParseAddr(lans[site] + ".5")})
}

func (c *consortium) newOrganisation(name string, rules ...rule) *organisation {
	first := "gw-" + name + "-main"
	o := &organisation{name: name, admin: first, issuers: []string{first}, rules: rules, sites: make(map[string][]string)}
	o.imports = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
	c.addSite(o, name+"-main")
	return o
}

// ticket keeps the output of a command as a ticket.
func (c *consortium) ticket(name, host, command string) action {
	return func(ctx context.Context) (err error) {
		c.tickets[name], err = c.meshd(ctx, host, command)
		return err
	}
}

// sees waits until some machines have a gateway in a state.
func (c *consortium) sees(gateway string, state core.PeerState, hosts ...string) action {
	return func(ctx context.Context) error {
		return await(ctx, func() error {
			for _, host := range hosts {
				s, err := c.Status(ctx, host)
				if !slices.ContainsFunc(s.Peers, func(p core.PeerStatus) bool { return p.Gateway == gateway && p.State == state }) {
					return errors.Join(err, errors.New(host+" does not have "+gateway+" as "+string(state)))
				}
			}
			return nil
		})
	}
}

func (c *consortium) found(ctx context.Context) error {
	c.eth = c.newOrganisation("eth", rule{"allow", "any", "any", 443})
	c.uni = c.newOrganisation("uni", rule{"allow", "org:eth", "any", 22}, rule{"allow", "org:inst", "site:uni-main", 80})
	c.inst = c.newOrganisation("inst", rule{"allow", "org:uni", "any", 80})
	return harness.Steps(ctx,
		c.do(ethMain, "init --mesh eth --site eth-main --prefix 10.10.1.0/24 --state "+c.StateDir(ethMain)), c.start(ethMain, ""),
		c.ticket("uni", ethMain, "ticket --org uni --site-prefix uni- --prefix 10.20.0.0/16"),
		c.ticket("inst", ethMain, "ticket --org inst --site-prefix inst- --prefix 10.30.0.0/16"),
		c.createRepository(c.eth), c.apply(c.eth, "--yes"), // the file withdraws the role of a relay
		c.join(uniMain, "uni", "--site uni-main --prefix 10.20.1.0/24"), c.start(uniMain, ""),
		c.createRepository(c.uni), c.apply(c.uni, "--yes"),
		c.join(instMain, "inst", "--site inst-main --prefix 10.30.1.0/24"), c.start(instMain, ""),
		c.createRepository(c.inst), c.apply(c.inst, "--yes"))
}

func (c *consortium) addLab(ctx context.Context) error {
	c.addSite(c.uni, "uni-lab")
	return harness.Steps(ctx, c.apply(c.uni, ""), c.join(uniLab, uniLab, ""), c.start(uniLab, ""))
}

func (c *consortium) limitImports(ctx context.Context) error {
	c.inst.imports = []netip.Prefix{netip.MustParsePrefix("10.10.0.0/16"), netip.MustParsePrefix("10.20.1.0/24")}
	return c.apply(c.inst, "")(ctx)
}

func (c *consortium) appoint(ctx context.Context) error {
	return harness.Steps(ctx, c.do(ethMain, "issuer add --yes "+uniLab),
		c.says(uniMain, "status", "does not list an issuer"), refused(c.do(uniMain, "plan "+fileName), "differs from"),
		refused(c.do(uniLab, "policy clear --yes"), "not a signer"))
}

func (c *consortium) addSigner(ctx context.Context) error {
	c.uni.issuers = append(c.uni.issuers, uniLab)
	if err := harness.Steps(ctx, refused(c.apply(c.uni, ""), "add --yes"), c.apply(c.uni, "--yes")); err != nil {
		return err
	}
	if err := c.beginWork(ctx, c.uni, uniLab); err != nil {
		return err
	}
	c.uni.rules[0].port = 443
	return harness.Steps(ctx, c.takeNewBase(c.uni), c.apply(c.uni, "")) // the rule is from the first administrator
}

// applyStaleFile would open the port again that the second administrator has closed.
func (c *consortium) applyStaleFile(ctx context.Context) error {
	return harness.Steps(ctx,
		refused(c.do(uniMain, "apply --yes "+fileName), "is stale"),
		c.says(uniMain, "plan "+fileName, "tcp 22: removed by the file of"),
		c.git(uniMain, "pull -q --ff-only"),
		c.says(uniMain, "plan "+fileName, "no changes"))
}

// checkPullRequest runs on a host that is no member.
func (c *consortium) checkPullRequest(ctx context.Context) error {
	const reviewer = "uni-main"
	const plan = "plan --from main.yaml " + fileName
	opening := *c.uni
	opening.rules = append(slices.Clone(c.uni.rules), rule{"allow", "org:eth", "site:uni-lab", 80})
	misspelt := *c.uni
	misspelt.rules = append(slices.Clone(c.uni.rules), rule{"deny", "any", "site:uni-lap", 80})
	return harness.Steps(ctx,
		c.shell(reviewer, "git clone -q '"+c.repository(c.uni)+"' git && cp "+fileName+" main.yaml"),
		c.writeFile(reviewer, opening.text()), c.says(reviewer, plan, "-> uni-lab (10.20.2.0/24): tcp 80"),
		c.writeFile(reviewer, misspelt.text()), refused(c.do(reviewer, plan), "site:uni-lap"))
}

func (c *consortium) failOver(ctx context.Context) error {
	c.uni.sites["uni-lab"] = []string{uniLab, uniStandby}
	drain := func(ctx context.Context) error { return await(ctx, func() error { return c.do(uniLab, "drain")(ctx) }) }
	return harness.Steps(ctx, c.apply(c.uni, ""), c.join(uniStandby, uniStandby, ""), c.start(uniStandby, standby),
		c.sees(uniStandby, core.PeerUp, ethMain, instMain, uniMain, uniLab), drain, c.shell("uni-lab", "ip route replace default via 10.20.2.2"))
}

func (c *consortium) joinLaptop(ctx context.Context, host string) error {
	if err := harness.Steps(ctx, c.apply(c.uni, ""), c.join(host, "uni-laptops", ""), c.start(host, "")); err != nil {
		return err
	}
	s, err := c.Status(ctx, host)
	if err != nil {
		return err
	}
	c.endpoints = append(c.endpoints, &endpoint{host: host, site: "uni-laptops", organisation: c.uni, address: s.Self.Granted[0].Addr()})
	return c.sees(s.Self.Gateway, core.PeerUp, uniStandby)(ctx)
}

func (c *consortium) addLaptop(ctx context.Context) error {
	c.uni.pool = "10.20.9.0/24"
	c.uni.rules = append(c.uni.rules, rule{"deny", "site:uni-laptops", "site:uni-main", 22})
	return c.joinLaptop(ctx, laptop)
}

func (c *consortium) stealLaptop(ctx context.Context) error {
	c.endpoints[len(c.endpoints)-1].revoked = true
	ticket, err := core.ParseTicket(c.tickets["uni-laptops"])
	if err != nil {
		return err
	}
	return harness.Steps(ctx, c.do(uniLab, "remove uni-laptops-1 --stolen --yes"), c.do(uniLab, "tickets cancel "+ticket.ID()), c.apply(c.uni, ""),
		c.sees("uni-laptops-1", core.PeerRevoked, ethMain, instMain, uniMain, uniStandby))
}

func (c *consortium) addNextLaptop(ctx context.Context) error {
	c.endpoints = c.endpoints[:len(c.endpoints)-1]
	return errors.Join(c.Stop(ctx, laptop), c.joinLaptop(ctx, nextLaptop))
}

func (c *consortium) rollBack(ctx context.Context) error {
	mistake := *c.eth
	mistake.rules = []rule{{"allow", "any", "any", 22}}
	return harness.Steps(ctx, c.apply(&mistake, "--confirm-within 3s"), c.says(ethMain, "events", "rolled back"))
}

func (c *consortium) replaceSigner(ctx context.Context) error {
	c.uni.issuers = []string{uniLab}
	err := harness.Steps(ctx, c.ticket(uniMain, uniLab, "replace "+uniMain),
		c.stop(uniMain), c.shell(uniMain, "rm -r state"), c.join(uniMain, uniMain, ""), c.start(uniMain, ""),
		c.says(uniLab, "issuer list", uniLab+"; to add"), c.apply(c.uni, "--yes"), c.checkFlows)
	if err != nil {
		return err
	}
	c.uni.issuers = []string{uniLab, uniMain}
	return harness.Steps(ctx, c.do(ethMain, "issuer add --yes "+uniMain),
		c.says(uniLab, "status", "does not list an issuer"), c.do(uniLab, "issuer add --yes "+uniMain))
}

// depart revokes the key that has certified the standby and the laptop. The backup then runs on the first laptop's machine.
func (c *consortium) depart(ctx context.Context) error {
	var backup []byte
	err := await(ctx, func() (err error) { // tar fails if the gateway writes meanwhile
		backup, err = c.World().Host(uniLab).Command(ctx, "tar", "c", "state").Output()
		return err
	})
	if err != nil {
		return err
	}
	if err := c.beginWork(ctx, c.uni, uniMain); err != nil {
		return err
	}
	c.uni.issuers = []string{uniMain}
	c.uni.rules[1].port = 22
	unpack := func(ctx context.Context) error {
		cmd := c.World().Host(laptop).Command(ctx, "sh", "-ec", "rm -r state; tar x")
		cmd.Stdin = bytes.NewReader(backup)
		return cmd.Run()
	}
	return harness.Steps(ctx, c.stop(uniMain), c.shell(uniMain, "cp -a state backup"), c.start(uniMain, ""),
		c.sees(uniMain, core.PeerUp, ethMain, instMain, uniLab, uniStandby, nextLaptop),
		refused(c.apply(c.uni, ""), "add --yes"), c.apply(c.uni, "--yes"),
		c.says(ethMain, "events", "is revoked by key"), c.says(uniLab, "health", "removed"), c.stop(uniLab),
		unpack, c.start(laptop, "device: none\n"), c.says(laptop, "health", "removed"), c.stop(laptop),
		c.shell(uniLab, "rm -r state"), c.join(uniLab, uniLab, ""), c.start(uniLab, ""), c.shell("uni-lab", "ip route replace default via 10.20.2.1"))
}

func (c *consortium) restore(ctx context.Context) error {
	return harness.Steps(ctx, c.stop(uniMain), c.shell(uniMain, "rm -r state; mv backup state"), c.start(uniMain, ""), c.checkFlows,
		c.says(uniMain, "plan "+fileName, "+ ticket for pool"), c.apply(c.uni, "")) // the backup lacks the pool's new ticket
}

func (c *consortium) deletePool(ctx context.Context) error {
	c.uni.pool = ""
	c.uni.rules = c.uni.rules[:2]
	for _, e := range c.endpoints {
		e.revoked = e.host == nextLaptop
	}
	return harness.Steps(ctx, refused(c.apply(c.uni, ""), "add --yes"), c.apply(c.uni, "--yes"), c.says(nextLaptop, "health", "removed"))
}

func (c *consortium) addOldGateway(ctx context.Context) error {
	c.addSite(c.uni, "uni-old")
	return harness.Steps(ctx, c.apply(c.uni, ""), c.join(uniOld, uniOld, ""), c.start(uniOld, ""))
}

func (c *consortium) changeWithOldGateway(ctx context.Context) error {
	c.uni.rules[0] = rule{"allow", "org:eth", "site:uni-old", 80}
	return harness.Steps(ctx, c.takeNewBase(c.uni), c.apply(c.uni, "--yes")) // the rule is from the second administrator
}
