package planetapi

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
)

// jobSuffix is the index and the random end of the name of an indexed Job's pod (Kubernetes: Jobs, "Completion mode").
var jobSuffix = regexp.MustCompile(`(-[0-9]+)-[a-z0-9]{5}$`)

// StableName returns the part of a pod's name that is the same in every run.
func StableName(pod string) string { return jobSuffix.ReplaceAllString(pod, "$1") }

// HasPod reports whether a list has the name or the StableName of a pod.
func HasPod(list []string, pod string) bool {
	return len(list) > 0 && (slices.Contains(list, pod) || slices.Contains(list, StableName(pod)))
}

// checkSelection validates the sites and pods of a partition or a NAT.
func (n *Network) checkSelection(sites, pods []string) error {
	if len(sites) > 0 && len(pods) > 0 {
		return errors.New("pods: the entry has sites too: want either sites or pods")
	}
	if len(pods) > MaxPods || slices.Contains(pods, "") {
		return fmt.Errorf("pods: want the names of at most %d pods", MaxPods)
	}
	for i, name := range sites {
		if n.Site(name).Name == "" {
			return fmt.Errorf("sites[%d]: no site %.64q: want one of spec.sites", i, name)
		}
	}
	return nil
}
