package hostview

import (
	"path/filepath"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// inherited are the variables that the pods get from the user's shell. They decide which program a command runs, and
// they name the user.
var inherited = []string{
	"CONDA_PREFIX", "HOME", "JAVA_HOME", "LANG", "LD_LIBRARY_PATH", "LOGNAME", "PATH", "PYENV_VERSION", "PYTHONPATH", "USER", "VIRTUAL_ENV",
}

// Environment returns the variables that the pods of a project inherit. Other variables may hold secrets.
func Environment(getenv func(string) string) (env []string) {
	for _, name := range inherited {
		if value := getenv(name); value != "" {
			env = append(env, name+"="+value)
		}
	}
	return env
}

// OtherVariables returns the names of the inherited variables that differ between two environments.
func OtherVariables(a, b []string) []string {
	return slices.DeleteFunc(slices.Clone(inherited), func(name string) bool {
		return cli.Std{Env: a}.Getenv(name) == cli.Std{Env: b}.Getenv(name)
	})
}

// Relocate returns the variables for a project that has moved from one directory to another.
func Relocate(env []string, from, to string) (moved []string) {
	for _, entry := range env {
		name, value, _ := strings.Cut(entry, "=")
		dirs := filepath.SplitList(value)
		for i, dir := range dirs {
			if from != "" && Inside(dir, from) {
				dirs[i] = to + strings.TrimPrefix(dir, from)
			}
		}
		moved = append(moved, name+"="+strings.Join(dirs, string(filepath.ListSeparator)))
	}
	return moved
}
