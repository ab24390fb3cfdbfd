package host

import "testing"

// WaitScript prints a line and then runs until it is ended.
const WaitScript = `echo begun; sleep 300; echo ended`

// OpenSSH returns a host behind the test's SSH server, and a directory on it.
func OpenSSH(t *testing.T) (Host, string) { return open(t, newSite(t).config()), t.TempDir() + "/own" }

// OpenAgent is OpenSSH with an agent.
func OpenAgent(t *testing.T) (Host, string) {
	return mustStartAgent(t, open(t, newSite(t).config())), t.TempDir() + "/own"
}
