package core

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"unsafe"

	"golang.org/x/sys/windows"
)

// lockFile takes an exclusive lock on the first byte of f, or returns ErrStateInUse. unlock closes f. Windows releases the
// lock of a process that ends, but not always at once, so unlock releases it first (documentation of LockFileEx).
func lockFile(f *os.File) (unlock func() error, err error) {
	handle := windows.Handle(f.Fd())
	err = windows.LockFileEx(handle, windows.LOCKFILE_EXCLUSIVE_LOCK|windows.LOCKFILE_FAIL_IMMEDIATELY, 0, 1, 0, new(windows.Overlapped))
	if errors.Is(err, windows.ERROR_LOCK_VIOLATION) {
		err = ErrStateInUse
	}
	return func() error {
		return errors.Join(windows.UnlockFileEx(windows.Handle(f.Fd()), 0, 1, 0, new(windows.Overlapped)), f.Close())
	}, err
}

func currentUser() (*windows.SID, error) {
	token, err := windows.GetCurrentProcessToken().GetTokenUser()
	if err != nil {
		return nil, fmt.Errorf("find the user of this process: %w", err)
	}
	return token.User.Sid, nil
}

// createPrivate creates a file for this user, the system and the administrators. It inherits nothing from its
// directory: below C:\ProgramData, for example, all users could read it.
func createPrivate(path string) (*os.File, error) {
	self, err := currentUser()
	if err != nil {
		return nil, err
	}
	// In SDDL, this is a protected DACL (D:P) that allows full access (FA) to the user, the system (SY) and the
	// administrators (BA).
	descriptor, err := windows.SecurityDescriptorFromString("D:P(A;;FA;;;" + self.String() + ")(A;;FA;;;SY)(A;;FA;;;BA)")
	if err != nil {
		return nil, err
	}
	name, err := windows.UTF16PtrFromString(path)
	if err != nil {
		return nil, err
	}
	attributes := &windows.SecurityAttributes{Length: uint32(unsafe.Sizeof(windows.SecurityAttributes{})), SecurityDescriptor: descriptor}
	handle, err := windows.CreateFile(name, windows.GENERIC_WRITE, 0, attributes, windows.CREATE_NEW, windows.FILE_ATTRIBUTE_NORMAL, 0)
	if err != nil {
		return nil, &fs.PathError{Op: "create", Path: path, Err: err}
	}
	return os.NewFile(uintptr(handle), path), nil
}

// checkPrivate returns ErrStateExposed if the ACL of a key file gives read or write access to any account other than
// this user, the system and the administrators.
func checkPrivate(f *os.File, _ fs.FileInfo) error {
	const access = windows.FILE_READ_DATA | windows.FILE_WRITE_DATA | windows.WRITE_DAC | windows.GENERIC_READ | windows.GENERIC_WRITE | windows.GENERIC_ALL
	self, err := currentUser()
	if err != nil {
		return err
	}
	descriptor, err := windows.GetSecurityInfo(windows.Handle(f.Fd()), windows.SE_FILE_OBJECT, windows.DACL_SECURITY_INFORMATION)
	if err != nil {
		return fmt.Errorf("read the ACL of %s: %w", f.Name(), err)
	}
	acl, _, err := descriptor.DACL()
	if err != nil || acl == nil {
		return fmt.Errorf("%s has no ACL; keep the state on NTFS: %w", f.Name(), ErrStateExposed)
	}
	for i := range uint32(acl.AceCount) {
		var entry *windows.ACCESS_ALLOWED_ACE
		if err := windows.GetAce(acl, i, &entry); err != nil {
			return fmt.Errorf("read the ACL of %s: %w", f.Name(), err)
		}
		// An entry that denies access, or that allows neither reading nor writing, exposes nothing.
		if entry.Header.AceType == windows.ACCESS_DENIED_ACE_TYPE || entry.Mask&access == 0 {
			continue
		}
		sid := (*windows.SID)(unsafe.Pointer(&entry.SidStart)) // the SID begins at this field
		if !sid.Equals(self) && !sid.IsWellKnown(windows.WinLocalSystemSid) && !sid.IsWellKnown(windows.WinBuiltinAdministratorsSid) {
			return fmt.Errorf(`%s is open to %[2]v; run icacls "%[1]s" /inheritance:r /grant:r *%[3]v:F /remove *%[2]v: %[4]w`, f.Name(), sid, self, ErrStateExposed)
		}
	}
	return nil
}
