package strictjson_test

import (
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/strictjson"
)

func TestDecode(t *testing.T) {
	for text, want := range map[string]string{
		`{"a": 1}`:                "",
		" {\"a\": 1}\n":           "",
		`{"a": 1, "b": 2}`:        `"b"`,
		`{"a": 1} {}`:             "nothing after it",
		`{"a": 1}]`:               "nothing after it",
		`{"a": "1"}`:              "a: JSON string; want a number",
		`{"a": 1`:                 "not valid JSON",
		``:                        "not valid JSON",
		`{"a": 1234567890123456}`: "23 bytes: want at most 20",
	} {
		var v struct {
			A int `json:"a"`
		}
		err := strictjson.Decode([]byte(text), 20, &v)
		switch {
		case want == "" && (err != nil || v.A != 1):
			t.Errorf("%q: %d, %v", text, v.A, err)
		case want != "" && (err == nil || !strings.Contains(err.Error(), want)):
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}
