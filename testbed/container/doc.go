// Package container runs programs in Linux namespaces, without root or a daemon. It needs Linux 5.14.
//
// Isolate restarts the program as process 1 of new user, mount and PID namespaces. All containers, mounts and network
// namespaces then belong to that process, and the kernel removes them when it ends, even by SIGKILL (pid_namespaces(7)).
//
// To start a container, the program runs itself once more, as the launcher. The launcher mounts the root file system,
// drops its capabilities, and executes the container's program; see Launch.
package container
