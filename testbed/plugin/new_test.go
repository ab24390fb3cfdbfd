package plugin

import (
	"testing"
)

func TestNewWritesAValidExperimentAndOverwritesNothing(t *testing.T) {
	t.Chdir(t.TempDir())
	for name, args := range map[string]string{
		"null": "", "own": `--pods 40 -- sh -c "a:#$$'`, "pulled": "--image busybox -- anything",
		"true": "--duration 90s --image busybox -- httpd", "no": "--client wget --image busybox -- httpd",
		"single": "--pods 1 --client wget --image busybox -- httpd",
	} {
		mustExit(t.Context(), t, nil, 0, "new "+name+" "+args)
		e, _, err := load(name+".yaml", renaming{})
		must(t, err)
		if checked, err := e.Check(); err != nil || len(checked.Warnings) > 0 || checked.UsesProject != (name == "own") {
			t.Errorf("%s: %+v, %v", name, checked, err)
		}
	}
	mustHave(t, "true.yaml", "  duration: 1m30s\n")
	mustExit(t.Context(), t, nil, 2, "new other --duration 1s", "want a command")
	mustExit(t.Context(), t, nil, 1, "new own", "own.yaml")
	mustExit(t.Context(), t, nil, 2, "new ../other", "the name")
	mustExit(t.Context(), t, nil, 2, "new other -- ./missing", "--image")
	mustExit(t.Context(), t, nil, 2, "run own.yaml --backend docker", "local or cluster")
	mustExit(t.Context(), t, nil, 2, "run own.yaml --backend local -n tenant", "--backend cluster")
	c := newCluster()
	mustExit(t.Context(), t, c, 1, "run own.yaml", "a cluster cannot run")
}
