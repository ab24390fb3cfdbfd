package local

import (
	"encoding/json"
	"strings"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/quota"
)

// The types of this file are the subset of the Kubernetes API that the back end supports: decode refuses every other field.
// Each field has the meaning of the Kubernetes field of the same name. The tag oneOf lists the supported values of a field.

type header struct {
	APIVersion string `json:"apiVersion"`
	Kind       string
	Metadata   metadata
}

type metadata struct {
	Name                string
	Labels, Annotations map[string]string
}

type object[Spec any] struct {
	header
	Spec Spec
}

type template struct {
	Metadata metadata
	Spec     podSpec
}

type jobSpec struct {
	Parallelism, Completions int
	CompletionMode           string `oneOf:"Indexed NonIndexed"`
	BackoffLimit             int    // a failed pod ends the run on both back ends
	Template                 template
}

type deploymentSpec struct {
	Replicas int
	Selector planetapi.Selector
	Template template
}

type statefulSetSpec struct {
	deploymentSpec
	ServiceName, PodManagementPolicy string
}

type serviceSpec struct {
	Type                     string `oneOf:"ClusterIP"`
	ClusterIP                string `oneOf:"None"`
	Selector                 map[string]string
	PublishNotReadyAddresses bool
	Ports                    []struct {
		Name, Protocol string
		Port           uint16
		TargetPort     scalar
	}
}

type configMap struct {
	header
	Data       map[string]string
	BinaryData map[string][]byte
}

type secret struct {
	header
	Type       string
	Data       map[string][]byte
	StringData map[string]string
}

type podSpec struct {
	InitContainers, Containers    []containerSpec
	Volumes                       []volume
	RestartPolicy                 string `oneOf:"Always OnFailure Never"`
	Hostname, Subdomain           string
	SecurityContext               podSecurity
	TerminationGracePeriodSeconds uint32 // the supervisor applies it
	AutomountServiceAccountToken  bool   `oneOf:"false"`
	EnableServiceLinks            bool   `oneOf:"false"`

	// This machine is the only node, so validate refuses these scheduling constraints. A replay may have them,
	// because a replay turns them into preferences.
	Affinity, NodeSelector, Tolerations, TopologySpreadConstraints json.RawMessage
}

type podSecurity struct {
	identity
	Sysctls []struct{ Name, Value string }
}

// identity has the fields that the security contexts of a pod and of a container share.
type identity struct {
	RunAsUser, RunAsGroup *uint32
	RunAsNonRoot          *bool
	SeccompProfile        struct {
		Type string `oneOf:"RuntimeDefault Unconfined"` // this runtime has no filter by default
	}
}

type containerSpec struct {
	Name, Image, WorkingDir string
	ImagePullPolicy         string `oneOf:"Always IfNotPresent Never"`
	Command, Args           []string
	Env                     []struct {
		Name, Value string
		ValueFrom   *struct{ FieldRef fieldRef }
	}
	Ports []struct {
		Name, Protocol string
		ContainerPort  uint16
	}
	VolumeMounts []struct {
		Name, MountPath string
		ReadOnly        bool
	}
	Resources       struct{ Requests, Limits resources }
	ReadinessProbe  *probe
	SecurityContext struct {
		identity
		AllowPrivilegeEscalation bool `oneOf:"false"`
		ReadOnlyRootFilesystem   bool
		Capabilities             struct{ Drop []string }
	}
}

type resources struct {
	CPU    quantity `json:"cpu"`
	Memory quantity
}

type fieldRef struct {
	APIVersion string `json:"apiVersion" oneOf:"v1"`
	FieldPath  string
}

type probe struct {
	Exec    *struct{ Command []string }
	HTTPGet *struct {
		Path   string
		Port   scalar
		Scheme string `oneOf:"HTTP"`
	} `json:"httpGet"`
	TCPSocket *struct{ Port scalar } `json:"tcpSocket"`

	InitialDelaySeconds, PeriodSeconds, TimeoutSeconds, SuccessThreshold, FailureThreshold uint16
}

type volume struct {
	Name     string
	EmptyDir *struct {
		Medium string `oneOf:"Memory"`
	}
	ConfigMap *struct {
		Name        string
		DefaultMode uint16
	}
	Secret *struct {
		SecretName  string
		DefaultMode uint16
	}
	DownwardAPI json.RawMessage // only for manifest.InfoVolume
}

// scalar is a number or a string.
type scalar = planetapi.Number

// quantity is an amount of a resource, and its text in the experiment file. An amount of zero is the zero value.
type quantity struct {
	text   string
	amount float64
}

func (q *quantity) UnmarshalJSON(text []byte) error {
	var parsed quota.Quantity
	err := parsed.UnmarshalJSON(text)
	if parsed != 0 {
		*q = quantity{strings.Trim(string(text), `"`), float64(parsed) / float64(quota.One)}
	}
	return err
}
