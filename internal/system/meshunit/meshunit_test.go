package meshunit

import (
	"strings"
	"testing"
)

func TestUnitRunsTheProgram(t *testing.T) {
	for program, want := range map[string]string{
		Program:               "ExecStart=/usr/local/bin/meshd run\n",
		`/opt/my mesh/100%/m`: "ExecStart=\"/opt/my mesh/100%%/m\" run\n",
		`/opt/a"b`:            "ExecStart=\"/opt/a\\\"b\" run\n",
	} {
		if got := Text(program); !strings.Contains(got, want) {
			t.Errorf("%s: want %q in\n%s", program, want, got)
		}
	}
}
