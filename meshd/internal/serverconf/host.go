package serverconf

import (
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
)

// CheckHost refuses two conditions of the host that the options do not show. device is the name of the server's interface.
//
//   - The TUN interface is persistent. meshd uses only an interface that it has created itself.
//   - OpenVPN cannot read the file of a client after it has dropped its privileges, and so ignores that file.
//     meshd would apply the file, and thereby change the client's settings.
func (s *Server) CheckHost(device string) (refusals inputerr.List) {
	const persistent = 0x800                                                     // IFF_PERSIST in linux/if_tun.h
	text, _ := os.ReadFile(filepath.Join("/sys/class/net", device, "tun_flags")) // the interface may not exist
	if flags, _ := strconv.ParseUint(strings.TrimSpace(string(text)), 0, 32); flags&persistent != 0 {
		refusals = append(refusals, inputerr.Error{
			Problem: "the interface " + device + " is persistent, and meshd takes no interface that another program has created",
			Fix:     "let OpenVPN create the interface, or " + RunBeside,
		})
	}
	for _, path := range s.clientDir.unreadable() {
		refusals = append(refusals, inputerr.Error{
			File:    path,
			Problem: "OpenVPN cannot read this file as the user " + s.clientDir.user + " and ignores it, but meshd would apply it",
			Fix:     "make the file and its directories readable for that user, or remove the file",
		})
	}
	return refusals
}

// unreadable returns the files of clients that the user of OpenVPN cannot open.
func (d clientDir) unreadable() (paths []string) {
	account, err := user.Lookup(d.user)
	if d.path == "" || err != nil || account.Uid == "0" { // without the option "user", the lookup fails and OpenVPN stays root
		return nil
	}
	gid := "0" // without the option "group", OpenVPN keeps the group of root
	if group, err := user.LookupGroup(d.group); err == nil {
		gid = group.Gid
	}
	const read, search = 4, 1 // the permission bits r and x
	// OpenVPN needs the search permission on every directory from base down to path.
	reachable := permits(d.base, account.Uid, gid, search)
	for dir := d.path; strings.HasPrefix(dir, d.base) && dir != d.base; dir = filepath.Dir(dir) {
		reachable = reachable && permits(dir, account.Uid, gid, search)
	}
	entries, _ := os.ReadDir(d.path) // ReadClients reports the error
	for _, entry := range entries {
		path := filepath.Join(d.path, entry.Name())
		if !entry.IsDir() && (!reachable || !permits(path, account.Uid, gid, read)) {
			paths = append(paths, path)
		}
	}
	return paths
}
