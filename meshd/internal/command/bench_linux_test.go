package command

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/testsupport/benchtest"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// BenchmarkMeshd runs each case in this process, against a real gateway with a TUN interface and nftables. The gateway is the
// issuer, and has the signed records of all sites. Only the gateway of site1 is up, because a hundred would overload the machine.
// The process needs an empty network namespace, as in make bench-commands.
func BenchmarkMeshd(b *testing.B) {
	if interfaces, err := net.Interfaces(); err != nil || slices.ContainsFunc(interfaces, hasFlagUp) {
		b.Fatalf("the network namespace is not empty (%v); run make bench-commands", err)
	}
	m := &benchMesh{B: b}
	m.shell("ip link set lo up; ip address add 198.18.0.1/16 dev lo")
	m.shell("ip link add lan type veth peer host; ip address add 10.1.0.1/24 dev lan; ip link set lan up; ip link set host up")
	for _, size := range benchtest.Sizes {
		b.Run(size.String(), func(b *testing.B) {
			m.B = b
			m.root = b.TempDir()
			b.Chdir(m.root)
			defer func() { m.B = b; m.close() }()
			m.create(size)
			for _, c := range slices.Concat(benchCommands, benchRequests) {
				b.Run(strings.TrimSpace(c.name()+" "+c.variant), func(b *testing.B) {
					m.B = b
					benchtest.Measure(b, func() func() { return m.prepare(c) })
					m.undo()
				})
			}
		})
	}
}

func hasFlagUp(i net.Interface) bool { return i.Flags&net.FlagUp != 0 }

const (
	benchPrefixes     = "--prefix 10.1.0.0/24 --prefix 10.66.0.0/24 --prefix 10.128.0.0/16" // of site0
	benchPeerPort     = 20000
	benchPeerEndpoint = "198.18.1.1:20000"
	benchPage         = "127.0.0.1:9586"
)

var benchFiles = map[string]string{
	"meshd.yaml": "endpoints: [198.18.0.1:17946]\nportMapping: off\nmetrics: 9586\nwireguard: [{name: phone, prefixes: [10.66.0.7/32]}]\n",
	"peer.yaml":  "port: 20001\n",
	"router.yaml": "endpoints: [198.18.0.1:17946]\nopenvpn: [{name: router, mode: static, listen: ':1195', key: tunnel.key, " +
		"cipher: AES-256-CBC, auth: SHA256, tunnel: {local: 10.90.0.1, peer: 10.90.0.2}, prefixes: [10.3.0.0/24]}]\n",
	"tunnel.conf": "dev tun7\nport 1197\nifconfig 10.9.0.1 10.9.0.2\nsecret tunnel.key\ncipher AES-256-CBC\nauth SHA256\n",
	"tunnel.key":  "-----BEGIN OpenVPN Static key V1-----\n" + strings.Repeat("ab", 256) + "\n-----END OpenVPN Static key V1-----\n",
	"pods.json":   `{"announce": ["10.128.0.0/18"], "lan": [{"prefix": "10.128.1.0/24", "via": "10.1.0.101"}]}`,
	"pair.csv":    randomRTTs(2),
	"passphrase":  "correct horse battery staple\n",
}

// benchMesh has the files of the gateway in the working directory root/now, and a copy of their first state in root/saved.
type benchMesh struct {
	*testing.B // the benchmark that is running
	root       string
	peerStore  *core.MemStore // the first state of site1
	peers      []*core.Mesh   // those that are up
	stop       func()         // stops the daemon; nil if none runs
	after      []string       // the steps that undo the last case
	changed    bool           // the mesh must be restored
}

func (m *benchMesh) must(err error) {
	m.Helper()
	if err != nil {
		m.Fatal(err)
	}
}

func (m *benchMesh) shell(script string) {
	m.Helper()
	if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		m.Fatalf("%s: %v: %s", script, err, out)
	}
}

func (m *benchMesh) read(name string) string {
	m.Helper()
	text, err := os.ReadFile(name)
	m.must(err)
	return string(text)
}

func (m *benchMesh) write(name, text string) { m.must(os.WriteFile(name, []byte(text), 0o600)) }

// create builds the mesh, and saves its state.
func (m *benchMesh) create(size benchtest.Size) {
	m.must(os.Mkdir("now", 0o700))
	m.must(os.Chdir("now"))
	for name, text := range benchFiles {
		m.write(name, text)
	}
	m.write("acl", size.ACL())
	m.write("rtts.csv", randomRTTs(size.Gateways))
	m.step("planet import rtts.csv --unit ms -o planet.json", 0)
	created := m.step("init --mesh bench --site site0 "+benchPrefixes, 0)
	m.write("secret", regexp.MustCompile(`(?m)^  [\w-]{43}$`).FindString(created))
	m.step("run", 0)
	for i := 1; i < size.Gateways; i++ {
		store := m.join(core.JoinOptions{}, "--site", benchtest.Site(i), "--prefix", benchtest.LAN(i).String())
		if i == 1 {
			m.peerStore = store
		}
		m.startPeer(store, i)
		m.step("await 'gw-"+benchtest.Site(i)+" ' status", 0)
		m.closePeers()
	}
	// A large mesh probes idle peers rarely. After the restart, policy set no longer waits for the gateways that have just stopped.
	m.stop()
	m.step("run", 0)
	m.startPeer(m.peerStore, 1)
	m.step("await 'gw-site1 +up' status", 0)
	m.step("policy set acl", 0)
	m.awaitACL()
	m.close()
	m.shell("cp -a . ../saved")
	m.changed = true
}

// randomRTTs returns a list for meshd planet import.
func randomRTTs(sites int) string {
	random := rand.New(rand.NewPCG(1, 2))
	var list strings.Builder
	list.WriteString("from,to,rtt\n")
	for from := range sites {
		for to := range from {
			fmt.Fprintf(&list, "%s,%s,%d\n", benchtest.Site(from), benchtest.Site(to), 5+random.IntN(300))
		}
	}
	return list.String()
}

// prepare restores the mesh if an earlier case has changed it, and returns the function to measure.
func (m *benchMesh) prepare(c benchCase) func() {
	m.undo()
	if m.changed {
		m.close()
		m.shell("find . -mindepth 1 -delete; cp -a ../saved/. .")
		m.step("run", 0)
		m.startPeer(m.peerStore.Clone(), 1)
		m.step("await 'gw-site1 +up' status", 0)
		m.awaitACL()
	}
	m.changed = true // also if the case fails
	for _, line := range c.before {
		m.step(line, 0)
	}
	return func() {
		m.step(c.line, c.exit)
		m.after, m.changed = c.after, c.changes
	}
}

// undo takes the last steps of a case, and deletes the files that the case has created.
func (m *benchMesh) undo() {
	after := m.after
	m.after = nil
	for _, line := range after {
		m.step(line, 0)
	}
	m.shell(`for name in *; do [ -e "../saved/$name" ] || rm -r "$name"; done`)
}

// awaitACL waits until both running gateways enforce the ACL, so that this work is not counted for a case.
func (m *benchMesh) awaitACL() {
	testwait.True(m, "both gateways enforce the ACL", func() bool {
		policy, err := ctl.Policy.Do(m.Context(), ctl.NewClient("run"), ctl.None{})
		return err == nil && !policy.Pending && !slices.Contains(policy.Behind, "gw-site1")
	})
}

func (m *benchMesh) close() {
	m.closePeers()
	if m.stop != nil {
		m.stop()
	}
	m.step("cleanup", 1) // a case may have erased the state
}

// join redeems a new ticket with the given flags.
func (m *benchMesh) join(options core.JoinOptions, flags ...string) *core.MemStore {
	ticket, err := core.ParseTicket(m.step("ticket "+strings.Join(flags, " "), 0))
	m.must(err)
	store := new(core.MemStore)
	_, err = core.Join(m.Context(), store, ticket, options)
	m.must(err)
	return store
}

// startPeer starts a gateway with the userspace network stack, at the underlay address with the given number.
func (m *benchMesh) startPeer(store core.Store, number int) {
	address := netip.AddrFrom4([4]byte{198, 18, 1, byte(number)})
	peer, err := core.Open(m.Context(), core.Config{
		Store: store, Device: core.DeviceNetstack, Port: benchPeerPort, PortMapping: core.PortMappingOff, ImpairAllow: []string{"bench"},
		LocalAddrs: func() []netip.Addr { return []netip.Addr{address} },
		ListenPacket: func(_ context.Context, port uint16) (net.PacketConn, error) {
			return net.ListenPacket("udp4", netip.AddrPortFrom(address, port).String())
		},
	})
	m.must(err)
	m.peers = append(m.peers, peer)
}

func (m *benchMesh) closePeers() {
	for _, peer := range m.peers {
		_ = peer.Close() // a case may have revoked the peer
	}
	m.peers = nil
}

// step runs a line, and returns its output. A line is a request, a command of meshd, or one of these:
//
//	stop                     stops the daemon
//	pause                    waits for two seconds
//	await 'PATTERN' COMMAND  repeats the command until its output matches
//	member SITE FLAGS        starts a further gateway, with a ticket that has these flags
//	organisation NAME        starts the first gateway of another organisation
//	edit FILE                changes one rule of the ACL in the file
//	erase DIRECTORY          deletes the directory
//	field NAME               prints that field of the JSON object on standard input
//	without NAME             prints that object without the field
//
// <FILE and >FILE redirect as in a shell. In a request, $FILE is the text of that file, escaped for JSON.
func (m *benchMesh) step(line string, exit int) (output string) {
	m.Helper()
	var words []string
	var input, outputFile string
	for _, word := range regexp.MustCompile(`'[^']*'|\S+`).FindAllString(line, -1) {
		switch word[0] {
		case '<':
			input = m.read(word[1:])
		case '>':
			outputFile = word[1:]
		default:
			words = append(words, strings.Trim(word, "'"))
		}
	}
	switch words[0] {
	case "run":
		m.startDaemon()
	case "stop":
		m.stop()
	case "pause":
		time.Sleep(2 * time.Second)
	case "await":
		m.await(regexp.MustCompile(words[1]), words[2:])
	case "member":
		m.startPeer(m.join(core.JoinOptions{}, append([]string{"--site"}, words[1:]...)...), 200)
	case "organisation":
		var first core.JoinOptions
		first.First.Site, first.First.Prefixes = words[1]+"-main", []netip.Prefix{netip.MustParsePrefix("10.20.1.0/24")}
		m.startPeer(m.join(first, "--org", words[1], "--site-prefix", words[1]+"-", "--prefix", "10.20.0.0/16"), 200)
	case "edit":
		m.write(words[1], strings.Replace(m.read(words[1]), benchtest.ChangedService, benchtest.OtherService, 1))
	case "erase":
		m.must(os.RemoveAll(words[1]))
	case "field", "without":
		output = m.filterJSON(words[0], words[1], input)
	default:
		output = m.call(words, input, exit)
	}
	if outputFile != "" {
		m.write(outputFile, output)
	}
	return output
}

func (m *benchMesh) filterJSON(filter, field, input string) string {
	var object map[string]json.RawMessage
	m.must(json.Unmarshal([]byte(input), &object))
	if filter == "field" {
		return strings.Trim(string(object[field]), `"`)
	}
	delete(object, field)
	text, err := json.Marshal(object)
	m.must(err)
	return string(text)
}

func (m *benchMesh) call(words []string, input string, exit int) string {
	m.Helper()
	if isRequest(words) {
		return m.request(words, input)
	}
	code, output, problem := runLine(m.Context(), words, input)
	if code != 0 && code != exit {
		m.Fatalf("meshd %s: exit code %d\n%.2000s\n%.2000s", strings.Join(words, " "), code, output, problem)
	}
	return output
}

// runLine runs a command with the gateway's directories, unless the words name others, and without questions.
func runLine(ctx context.Context, words []string, input string) (code int, output, problem string) {
	root := newRoot()
	cmd, _, _ := root.Find(words)
	for _, flag := range [][2]string{{"run", "run"}, {"state", "state"}, {"config", "meshd.yaml"}, {"yes", "true"}} {
		if cmd.Flags().Lookup(flag[0]) != nil && !slices.Contains(words, "--"+flag[0]) {
			words = append(slices.Clone(words), "--"+flag[0]+"="+flag[1])
		}
	}
	var stdout, stderr lockedBuffer
	code = cli.Main(ctx, root, words, cli.Std{In: strings.NewReader(input), Out: &stdout, Err: &stderr})
	return code, stdout.String(), stderr.String()
}

// lockedBuffer takes the log of the daemon, which several goroutines write.
type lockedBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

func (m *benchMesh) await(pattern *regexp.Regexp, words []string) {
	m.Helper()
	testwait.Until(m, func() error {
		_, output, problem := runLine(m.Context(), words, "")
		if !pattern.MatchString(output) {
			time.Sleep(20 * time.Millisecond) // each check costs CPU time
			return fmt.Errorf("no match of %q in:\n%s%s", pattern, output, problem)
		}
		return nil
	})
}

// startDaemon returns when the daemon answers.
func (m *benchMesh) startDaemon() {
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan string, 1)
	go func() { // ends with ctx
		_, _, log := runLine(ctx, []string{"run"}, "")
		ended <- log
	}()
	m.stop = func() {
		cancel()
		<-ended
		m.stop = nil
	}
	testwait.Until(m, func() error {
		if len(ended) > 0 {
			m.stop = nil
			m.Fatalf("the daemon has ended:\n%s", <-ended)
		}
		_, err := ctl.NewClient("run").About(ctx)
		return err
	})
}

// request sends METHOD PATH [BODY] to the control socket, or to the status page. It does not wait for the end of a stream.
func (m *benchMesh) request(words []string, body string) string {
	m.Helper()
	expand := func(text string) string {
		return os.Expand(text, func(file string) string {
			quoted, _ := json.Marshal(strings.TrimSpace(m.read(file))) // a string always marshals
			return string(quoted[1 : len(quoted)-1])
		})
	}
	if len(words) > 2 {
		body = expand(words[2])
	}
	transport := &http.Transport{DisableKeepAlives: true}
	if strings.HasPrefix(words[1], "/v1/") {
		transport.DialContext = func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", "run/meshd.sock") }
	}
	request, err := http.NewRequestWithContext(m.Context(), words[0], "http://"+benchPage+expand(words[1]), strings.NewReader(body))
	m.must(err)
	response, err := transport.RoundTrip(request)
	m.must(err)
	defer response.Body.Close()
	if response.Header.Get("Content-Type") == "application/jsonl" {
		return ""
	}
	answer, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		m.Fatalf("%s %s: %s, %v: %.2000s", words[0], words[1], response.Status, err, answer)
	}
	return string(answer)
}
