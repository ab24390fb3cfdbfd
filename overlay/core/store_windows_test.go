package core_test

import (
	"errors"
	"path/filepath"
	"testing"

	"golang.org/x/sys/windows"

	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestKeyThatEveryoneMayReadIsRefused(t *testing.T) {
	store := core.OpenDir(t.TempDir())
	if err := store.Save("a.key", nil); err != nil {
		t.Fatal(err)
	}
	descriptor, err := windows.SecurityDescriptorFromString("D:(A;;FA;;;WD)")
	if err != nil {
		t.Fatal(err)
	}
	acl, _, err := descriptor.DACL()
	if err != nil {
		t.Fatal(err)
	}
	if err := windows.SetNamedSecurityInfo(filepath.Join(store.Dir(), "a.key"), windows.SE_FILE_OBJECT, windows.DACL_SECURITY_INFORMATION, nil, nil, acl, nil); err != nil {
		t.Fatal(err)
	}
	if _, err := store.Load("a.key"); !errors.Is(err, core.ErrStateExposed) {
		t.Errorf("got %v, want ErrStateExposed", err)
	}
}
