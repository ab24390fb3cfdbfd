package simhook

import (
	"reflect"
	"testing"
)

func TestOnlyAContextWithHooksHasAny(t *testing.T) {
	hooks := &Hooks{Opened: func(Inside) {}}
	if FromContext(NewContext(t.Context(), hooks)) != hooks {
		t.Error("the hooks of a context are lost")
	}
	if got := FromContext(t.Context()); !reflect.ValueOf(*got).IsZero() {
		t.Errorf("a program's context has the hooks %+v", got)
	}
}
