package ended

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/netlab/netlabtest"
	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

// roleVariable makes the test binary the gateway or a program.
const roleVariable = "ENDED_ROLE"

const database = "postgres://postgres@192.168.1.5/postgres?sslmode=disable"

var kinds = []overlay.TicketRequest{
	{Site: "permanent", Prefixes: prefixes("10.99.0.1/32")},
	{Site: "ephemeral", Pool: netip.MustParsePrefix("10.99.1.0/24"), Ephemeral: true, Uses: 2},
	{Site: "leaf", Pool: netip.MustParsePrefix("10.99.2.0/24"), Leaf: true, Uses: 2},
}

func prefixes(text string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(text)} }

// runGateway prints a ticket of each kind, and runs until it is killed.
func runGateway() {
	store := overlay.OpenDir("state")
	must(overlay.Init(store, overlay.InitRequest{Mesh: "test", Site: "office", Prefixes: prefixes("192.168.1.0/24")}))
	logger := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
	mesh := must(overlay.Open(context.Background(), overlay.Config{Store: store, Device: overlay.DeviceTUN, Logger: logger}))
	for _, request := range kinds {
		fmt.Println("ticket", must(mesh.Ticket(request)).Text())
	}
	fmt.Println("tickets are made")
	log.Fatal(mesh.Wait())
}

// runProgram takes a lock, and ends without closing anything.
func runProgram() {
	ctx := context.Background()
	g := must(meshnet.Start(ctx, meshnet.Config{Dir: os.Args[1], Ticket: os.Getenv("MESH_TICKET")}))
	config := must(pgconn.ParseConfig(database))
	config.DialFunc = g.DialContext
	conn := must(pgconn.ConnectConfig(ctx, config))
	must(conn.Exec(ctx, fmt.Sprintf("select pg_advisory_lock(hashtext('%s'))", os.Args[1])).ReadAll())
	time.Sleep(time.Second) // no segment is in flight any more
	log.Fatal("an ordinary error")
}

func startPostgreSQL(t *testing.T, h *netlab.Host) {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb") // the pattern is valid
	if len(found) == 0 {
		t.Fatal("PostgreSQL is missing; type: sudo .ci/deps pg_createcluster")
	}
	const script = `mkdir /run/db; chown nobody /run/db; cd /run/db
		as="setpriv --reuid nobody --regid nogroup --clear-groups"
		$as "$0/initdb" --no-sync --no-locale -A trust -U postgres -D data
		echo 'host all all 0.0.0.0/0 trust' >>data/pg_hba.conf
		exec $as "$0/postgres" -D data -h 192.168.1.5 -k /run/db -c dynamic_shared_memory_type=mmap`
	server, err := h.Start(t.Context(), "sh", "-ec", script, filepath.Dir(found[len(found)-1]))
	check(t, err)
	t.Cleanup(func() { // a fast shutdown removes the shared memory
		_ = server.Signal(os.Interrupt)
		_ = server.Wait()
	})
	if err := server.WaitLog(testwait.Context(t), "ready to accept connections"); err != nil {
		t.Fatalf("%v\n%s", err, server.Log())
	}
}

// No program starts again, so the gateway has to confirm each death.
//
//	db .5 ─ 192.168.1.0/24 ─ gw ─ 203.0.113.0/24 ─ app
func TestPostgreSQLReleasesTheLocksOfProgramsThatHaveEnded(t *testing.T) {
	t.Parallel()
	plug := func(network, address string) netlab.Iface {
		return netlab.Iface{Net: network, Name: network + "0", Addrs: prefixes(address)}
	}
	world := netlabtest.Start(t, netlab.Topology{
		Nets: []netlab.Net{{Name: "lan", Prefixes: prefixes("192.168.1.0/24")}, {Name: "wan", Prefixes: prefixes("203.0.113.0/24")}},
		Hosts: []netlab.HostSpec{
			{Name: "db", Interfaces: []netlab.Iface{plug("lan", "192.168.1.5/24")}, Gateways: []netip.Addr{netip.MustParseAddr("192.168.1.1")}},
			{Name: "gw", Interfaces: []netlab.Iface{plug("wan", "203.0.113.1/24"), plug("lan", "192.168.1.1/24")}},
			{Name: "app", Interfaces: []netlab.Iface{plug("wan", "203.0.113.2/24")}},
		},
	})
	self := must(os.Executable())
	gateway, err := world.Host("gw").Start(t.Context(), "env", roleVariable+"=gateway", self)
	check(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(gateway.Log())
		}
	})
	startPostgreSQL(t, world.Host("db"))
	if err := gateway.WaitLog(testwait.Context(t), "tickets are made"); err != nil {
		t.Fatalf("%v\n%s", err, gateway.Log())
	}
	config := must(pgconn.ParseConfig(database))
	config.DialFunc = world.Host("gw").Dial
	observer, err := pgconn.ConnectConfig(testwait.Context(t), config)
	check(t, err)
	defer observer.Close(context.Background())
	free := func(lock string) bool {
		rows, err := observer.Exec(t.Context(), fmt.Sprintf("select pg_try_advisory_lock(hashtext('%s'))", lock)).ReadAll()
		check(t, err)
		return string(rows[0].Rows[0][0]) == "t"
	}

	tickets := regexp.MustCompile(`(?m)^ticket (\S+)`).FindAllStringSubmatch(gateway.Log(), -1)
	exited := make(map[string]time.Time)
	for i, kind := range kinds {
		program := world.Host("app").Command(testwait.Context(t), "env", roleVariable+"=program", "MESH_TICKET="+tickets[i][1], self, kind.Site)
		out, _ := program.CombinedOutput() // it always fails
		exited[kind.Site] = time.Now()
		if !strings.Contains(string(out), "an ordinary error") || free(kind.Site) {
			t.Fatalf("the %s member has taken no lock:\n%s", kind.Site, out)
		}
	}
	for ; len(exited) > 0; time.Sleep(250 * time.Millisecond) {
		for lock, at := range exited {
			took := time.Since(at)
			if took > time.Minute {
				t.Errorf("the lock of the %s member is held after %v", lock, took)
				delete(exited, lock)
			} else if free(lock) {
				results.locks.Add(1)
				results.slowest.Store(max(results.slowest.Load(), int64(took)))
				delete(exited, lock)
			}
		}
	}
}
