// Kubeinit builds a real, highly available kubeadm cluster across the sites of
// a mesh, over SSH, from one inventory file.
package main

import "github.com/planetmesh/planetmesh/kubeinit/internal/command"

func main() { command.Main() }
