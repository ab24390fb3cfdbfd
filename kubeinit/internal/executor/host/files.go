package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"strconv"
	"strings"
)

// MaxFileSize is the size of the largest file that ReadFile reads, in bytes.
const MaxFileSize = 16 << 20

// exitNotExist is the exit status of the scripts below if the file does not exist. No program that they call uses it.
const exitNotExist = 200

// The scripts need a POSIX shell and coreutils; BusyBox has enough of them. The
// path is their first argument; it is absolute, so it never looks like an
// option.
const (
	readScript = `[ -e "$1" ] || exit 200
exec head -c "$2" -- "$1"`

	statScript = `[ -e "$1" ] || [ -L "$1" ] || exit 200
stat -c '%f %s %u %g' -- "$1" || exit
[ ! -L "$1" ] || exec readlink -n -- "$1"`

	// writeScript takes the path, its directory, the mode and the size. It checks the size, because a broken connection
	// looks like the end of the input. An old BusyBox lacks "sync FILE", so the script then syncs all file systems.
	writeScript = `set -eu
umask 022
if [ -d "$1" ] && [ ! -L "$1" ]; then echo "$1: is a directory" >&2; exit 1; fi
mkdir -p -- "$2"
umask 077
t=$(mktemp "${2%/}/.kubeinit.XXXXXXXXXX")
trap 'rm -f -- "$t"' EXIT
trap 'exit 1' HUP INT PIPE TERM
cat >"$t"
n=$(wc -c <"$t")
if [ "$n" -ne "$4" ]; then echo "$1: $n bytes came instead of $4" >&2; exit 1; fi
chmod "$3" "$t"
sync "$t" 2>/dev/null || sync
mv -fT -- "$t" "$1"
sync "$2" 2>/dev/null || sync`

	removeScript = `if [ -d "$1" ] && [ ! -L "$1" ]; then exec rmdir -- "$1"; fi
exec rm -f -- "$1"`
)

// files implements the file operations of Host with shell scripts. name is the host's name, and run runs a script there.
type files struct {
	name string
	run  func(context.Context, Command) (Output, error)
}

// Name implements Host.
func (f files) Name() string { return f.name }

// script returns the arguments of a command that runs a shell script, with args as $1, $2 and so on.
func script(text string, args ...string) []string {
	return append([]string{"sh", "-c", text, "kubeinit"}, args...)
}

// do runs a script for the operation op on a file. Its error names the host, the operation and the file.
func (f files) do(ctx context.Context, op, name string, c Command) (stdout string, err error) {
	if err := CheckPath(f, op, name); err != nil {
		return "", err
	}
	out, err := f.run(ctx, c)
	exit, exited := errors.AsType[*ExitError](err)
	stderr := strings.TrimSpace(out.Stderr)
	switch {
	case err == nil:
		return out.Stdout, nil
	case !exited:
		return "", fmt.Errorf("%s %s: %w", op, name, err) // err names the host already
	case exit.Code == exitNotExist:
		err = fs.ErrNotExist
	case stderr != "":
		err = errors.New(lastLine(stderr))
	default:
		err = fmt.Errorf("exit status %d", exit.Code)
	}
	return "", f.pathError(op, name, err)
}

// lastLine returns the part of text after its last newline.
func lastLine(text string) string { return text[strings.LastIndexByte(text, '\n')+1:] }

func (f files) pathError(op, name string, err error) error {
	return fmt.Errorf("%s: %w", f.name, &fs.PathError{Op: op, Path: name, Err: err})
}

// CheckPath rejects a path that is not absolute and clean. op names the operation; only "stat" may use the root directory.
func CheckPath(h interface{ Name() string }, op, name string) error {
	wellFormed := path.IsAbs(name) && path.Clean(name) == name && !strings.ContainsRune(name, 0)
	forbiddenRoot := name == "/" && op != "stat"
	if !wellFormed || forbiddenRoot {
		return fmt.Errorf("%s: %w", h.Name(), &fs.PathError{Op: op, Path: name, Err: fs.ErrInvalid})
	}
	return nil
}

// ReadFile implements Host.
func (f files) ReadFile(ctx context.Context, name string) ([]byte, error) {
	text, err := f.do(ctx, "read", name, Command{Args: script(readScript, name, strconv.Itoa(MaxFileSize+1)), Secret: true, Limit: MaxFileSize + 1})
	if err != nil {
		return nil, err
	}
	if len(text) > MaxFileSize {
		return nil, f.pathError("read", name, fmt.Errorf("larger than %d bytes", MaxFileSize))
	}
	return []byte(text), nil
}

// Stat implements Host.
func (f files) Stat(ctx context.Context, name string) (Info, error) {
	text, err := f.do(ctx, "stat", name, Command{Args: script(statScript, name)})
	if err != nil {
		return Info{}, err
	}
	info, err := parseStat(text)
	if err != nil {
		return Info{}, f.pathError("stat", name, err)
	}
	return info, nil
}

// parseStat parses the output of statScript. The first line is "MODE SIZE UID GID", with st_mode in hexadecimal.
// For a symbolic link, the link's target follows.
func parseStat(text string) (Info, error) {
	line, link, _ := strings.Cut(text, "\n")
	fields := strings.Fields(line)
	if len(fields) != 4 {
		return Info{}, fmt.Errorf("stat printed %.80q", line)
	}
	raw, modeErr := strconv.ParseUint(fields[0], 16, 32)
	size, sizeErr := strconv.ParseInt(fields[1], 10, 64)
	uid, uidErr := strconv.ParseUint(fields[2], 10, 32)
	gid, gidErr := strconv.ParseUint(fields[3], 10, 32)
	if err := errors.Join(modeErr, sizeErr, uidErr, gidErr); err != nil || size < 0 {
		return Info{}, fmt.Errorf("stat printed %.80q", line)
	}
	return Info{Mode: fileMode(uint32(raw)), Size: size, UID: int(uid), GID: int(gid), Link: link}, nil
}

// WriteFile implements Host.
func (f files) WriteFile(ctx context.Context, name string, data []byte, mode fs.FileMode) error {
	return f.Upload(ctx, name, bytes.NewReader(data), int64(len(data)), mode)
}

// Upload implements Host.
func (f files) Upload(ctx context.Context, name string, r io.Reader, size int64, mode fs.FileMode) error {
	_, err := f.do(ctx, "write", name, Command{Args: script(writeScript, name, path.Dir(name), Octal(mode), strconv.FormatInt(size, 10)), Stdin: r})
	return err
}

// Remove implements Host.
func (f files) Remove(ctx context.Context, name string) error {
	_, err := f.do(ctx, "remove", name, Command{Args: script(removeScript, name)})
	return err
}

// Digest returns the SHA-256 sum of a file of any size, in hexadecimal.
func Digest(ctx context.Context, h Host, name string) (string, error) {
	out, err := h.Run(ctx, Command{Args: []string{"sha256sum", "--", name}})
	if err != nil {
		return "", err
	}
	digest, _, _ := strings.Cut(out.Stdout, " ")
	return strings.TrimPrefix(digest, `\`), nil // sha256sum begins the line with a backslash if it escapes the file's name
}
