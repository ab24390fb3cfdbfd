package kubeobj

import (
	"net/netip"
	"slices"
)

// Pod is a part of a Pod.
type Pod struct {
	Metadata Metadata
	Spec     struct {
		NodeName, RestartPolicy    string
		InitContainers, Containers []Container
	}
	Status struct {
		Phase, Reason, Message                   string
		PodIP                                    netip.Addr
		Conditions                               Conditions
		InitContainerStatuses, ContainerStatuses []ContainerStatus
	}
}

// Container is a part of a pod's spec.
type Container struct {
	Name, Image   string
	Command, Args []string
	Resources     struct{ Limits map[string]string }
}

// ContainerStatus is a part of a pod's status.
type ContainerStatus struct {
	Name, ImageID    string
	RestartCount     int
	State, LastState ContainerState
}

// ContainerState is the state of a container. At most one field is not nil.
type ContainerState struct {
	Waiting    *struct{ Reason, Message string }
	Running    *struct{}
	Terminated *struct {
		ExitCode int
		Reason   string
	}
}

// Ready reports whether the condition Ready is true.
func (p Pod) Ready() bool { return p.Status.Conditions.Ready() }

// Container returns the status of a container, which is empty if there is none yet.
func (p Pod) Container(name string) ContainerStatus {
	for _, s := range slices.Concat(p.Status.InitContainerStatuses, p.Status.ContainerStatuses) {
		if s.Name == name {
			return s
		}
	}
	return ContainerStatus{}
}
