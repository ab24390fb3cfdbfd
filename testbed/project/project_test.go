package project

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func source(dir string) Source {
	skipped := func(name string) bool { return name == "skipped" }
	return Source{Dir: dir, MaxSize: 1 << 20, Skip: skipped, Prune: skipped}
}

func snapshot(t *testing.T, dir string) *bytes.Buffer {
	t.Helper()
	var packed bytes.Buffer
	must(t, source(dir).Pack(&packed))
	return &packed
}

func hash(t *testing.T, dir string) Hashes {
	t.Helper()
	hashes, err := Hash(snapshot(t, dir), 1<<20)
	must(t, err)
	return hashes
}

func TestCopyEqualsTheProjectAndEachEditIsNamed(t *testing.T) {
	for seed := range uint64(10) {
		random, dir, copied := rand.New(rand.NewPCG(seed, 0)), t.TempDir(), t.TempDir()
		must(t, errors.Join(os.MkdirAll(dir+"/skipped/deep", 0o755), syscall.Mkfifo(dir+"/pipe", 0o644), os.Symlink("/etc", dir+"/link")))
		var files []string
		for i := range 1 + random.IntN(8) {
			name := fmt.Sprint(strings.Repeat("é dir/", random.IntN(3)), i)
			must(t, os.MkdirAll(filepath.Dir(dir+"/"+name), 0o755))
			must(t, os.WriteFile(dir+"/"+name, bytes.Repeat([]byte{byte(i)}, random.IntN(40_000)), []os.FileMode{0o400, 0o755}[i%2]))
			past := time.Unix(random.Int64N(1<<30), random.Int64N(1e9))
			must(t, errors.Join(os.Chtimes(dir+"/"+name, past, past), os.Chtimes(filepath.Dir(dir+"/"+name), past, past)))
			files = append(files, name)
		}
		index, err := Unpack(snapshot(t, dir), Target{Dir: copied, MaxSize: 1 << 20})
		must(t, err)
		same := bytes.Equal(snapshot(t, copied).Bytes(), snapshot(t, dir).Bytes())
		if _, has := index["skipped/deep"]; has || index["link"].Link != "/etc" || !same {
			t.Errorf("seed %d: the copy differs from %v", seed, index)
		}
		edited := files[random.IntN(len(files))]
		if seed%2 == 0 {
			must(t, errors.Join(os.Chmod(dir+"/"+edited, 0o600), os.WriteFile(dir+"/"+edited, []byte("edited"), 0)))
		} else {
			must(t, os.Remove(dir+"/"+edited))
		}
		before := hash(t, copied)
		now := hash(t, dir)
		if want := []string{edited}; !slices.Equal(before.Changed(now), want) || !slices.Equal(now.Changed(before), want) ||
			now.Digest() == before.Digest() {
			t.Errorf("seed %d: changed %v, want %v", seed, before.Changed(now), want)
		}
	}
}

func TestLimitNamesTheLargestParts(t *testing.T) {
	dir := t.TempDir()
	must(t, errors.Join(os.Mkdir(dir+"/data", 0o755), os.WriteFile(dir+"/data/a", nil, 0o644), os.Truncate(dir+"/data/a", 3<<20)))
	var packed bytes.Buffer
	if err := source(dir).Pack(&packed); !errors.Is(err, ErrTooLarge) || !strings.Contains(err.Error(), "data (3 MiB)") || packed.Len() > 0 {
		t.Errorf("got %v, and %d bytes", err, packed.Len())
	}
}

func TestTokensAreSecretsAndOrdinaryCodeIsNot(t *testing.T) {
	random := strings.Repeat("a1B2", 6)
	for _, c := range []struct {
		name, text string
		want       bool
	}{
		{"conf/secrets.yaml", "", true},
		{".env", "A=1", true},
		{"deploy", "-----BEGIN OPENSSH PRIVATE KEY-----", true},
		{"local.yaml", "db: postgres://study:hunter2@db/study", true},
		{"db.py", `connect(PASSWORD = "hunter2")`, true},
		{"db.sh", "psql postgres://study:$PASSWORD@db http://db:80/@a", false},
		{"db.py", "password = os.environ['P']\nself.password = password\n", false},
		{"kaggle.json", "", true},
		{"config.py", `OPENAI_API_KEY="sk-proj-` + random + `"`, true},
		{"run.sh", "curl -H 'Authorization: Bearer ghp_" + random + "'", true},
		{"settings.json", `{"apiKey": "` + random + `"}`, true},
		{"db.yaml", "password: " + random + "\n", true},
		{"node.py", `key = os.environ["OPENAI_API_KEY"]; token = next_token_of_the_ring`, false},
		{"jobs.txt", "task-" + random, false},
		{"password.txt", "hunter2", true},
		{"run.sh", "export DB_PASS=Xk29fjq8Lm2\n", true},
		{"run.sh", "REDISCLI_AUTH=Xk29fjq8Lm2 redis-cli ping", true},
		{"run.sh", "mysql --password=Xk29fjq8Lm2 db", true},
		{"run.sh", `curl -H "Authorization: Bearer ` + random + `" x`, true},
		{"redis.conf", "requirepass Xk29fjq8Lm2\n", true},
		{"db.xml", "<password>Xk29fjq8Lm2</password>", true},
		{"n.ipynb", `["api_key = \"` + random + `\"\n"]`, true},
		{"d.yml", "db_pass: a8d7f6h2x\n", true},
		{"netrc", "", true},
		{"users.csv", "user,Password,shell\r\nbob,hunter2,sh\r\n", true},
		{"users.tsv", "\"password\"\tuser\nhunter2\tbob\n", true},
		{"users.csv", "user,password\n", false},
		{"logins.csv", "time,password_length,reason\n1,8,password\n", false},
		{"m.sh", "mysql -u root -pa8d7f6h2", true},
		{"m.sh", "mysql -u root -p$PASS --port=33060 -P33060123 -p database", false},
		{"app.toml", `api_key = "abcd1234efgh"`, true},
		{"app.ini", "secret: abcd1234efgh\n", true},
		{"app.py", `TOKEN = "abcd1234efgh"`, true},
		{"app.yaml", "db: {password: hunter2, user: x}", true},
		{"run.yaml", `command: ["./node", "--password", "hunter2"]`, true},
		{"run.yaml", "args:\n  - --token\n  - abcd1234efgh\n", true},
		{"ring.log", "token=peer-12 token: 123456789 token=node7 token = token2abc\n", false},
		{"args.py", `add("--password", default=None); add("--token", "-t"); token = base64url(x); secret = sha256sum.x`, false},
		{"redis.conf", "# requirepass foobared\nrequirepass $PASS\n", false},
		{"run.sh", "DB_PASS=$1 USE_AUTH=false N_PASS=1000 curl -H \"Authorization: Bearer $TOKEN\" <password>${p}</password>", false},
		{"password.py", "first_pass = solve2(x)\nsecond_pass=result1\nauth = None\ntoken = tokens[0]\npass\n", false},
	} {
		if got := LooksSecret(c.name, []byte(c.text)); got != c.want {
			t.Errorf("%s with %q: got %t", c.name, c.text, got)
		}
	}
}

func TestFileThatItsOwnerMayNotReadIsRefused(t *testing.T) {
	dir := t.TempDir()
	must(t, os.WriteFile(dir+"/private", nil, 0))
	if _, err := source(dir).List(); !errors.Is(err, os.ErrPermission) {
		t.Errorf("got %v", err)
	}
}

func archive(headers ...tar.Header) []byte {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, h := range headers {
		_ = w.WriteHeader(&h)
	}
	_ = w.Close()
	return b.Bytes()
}

func refused() [][]byte {
	return [][]byte{
		archive(tar.Header{Name: "../outside"}),
		archive(tar.Header{Name: "up", Typeflag: tar.TypeSymlink, Linkname: ".."}, tar.Header{Name: "up/outside"}),
		archive(tar.Header{Name: "a"}, tar.Header{Name: "a"}),
		archive(tar.Header{Name: "a", Typeflag: tar.TypeLink, Linkname: "../outside"}),
		archive(tar.Header{Name: "a", Size: 1 << 40}),
	}
}

// unpackBelow reports whether the snapshot was accepted, and fails if anything was written beside the target.
func unpackBelow(t *testing.T, packed []byte) bool {
	dir := t.TempDir()
	must(t, os.Mkdir(dir+"/target", 0o755))
	_, err := Unpack(bytes.NewReader(packed), Target{Dir: dir + "/target", MaxSize: 1 << 20})
	if entries, _ := os.ReadDir(dir); len(entries) != 1 {
		t.Errorf("wrote %v", entries)
	}
	return err == nil
}

func TestSnapshotThatLeavesItsDirectoryIsRefused(t *testing.T) {
	for i, packed := range refused() {
		if unpackBelow(t, packed) {
			t.Errorf("snapshot %d was accepted", i)
		}
	}
}

func FuzzUnpack(f *testing.F) {
	for _, packed := range refused() {
		f.Add(packed)
	}
	f.Fuzz(func(t *testing.T, packed []byte) { unpackBelow(t, packed) })
}

func TestVariablesForAuthenticationAreSecretsAndSwitchesAreNot(t *testing.T) {
	for variable, want := range map[string]bool{
		"REDISCLI_AUTH=Xk29fjq8Lm2": true, "OPENAI_KEY=abcd1234efgh": true, "SECRET_KEY_BASE=0123abcd0123": true, "apiToken=abcdefgh": true,
		"GITHUB_TOKEN_RO=abcd1234": true, "SLACK_WEBHOOK=https://chat.example/T0/Xk29fjq8Lm2": true,
		"USE_AUTH=false": false, "SORT_KEY=timestamp": false, "TOKEN_RATE=1000mbit": false, "MAX_TOKENS=4096": false, "MONKEY=abcd1234": false,
	} {
		if name, value, _ := strings.Cut(variable, "="); IsSecretVariable(name, value) != want {
			t.Errorf("%s: want %t", variable, want)
		}
	}
}

func TestGlobalPatternsOfGitCountOutsideARepository(t *testing.T) {
	config := t.TempDir()
	t.Setenv("HOME", config)
	t.Setenv("XDG_CONFIG_HOME", config)
	must(t, errors.Join(os.Mkdir(config+"/git", 0o755), os.WriteFile(config+"/git/ignore", []byte("*.priv\n"), 0o644)))
	if got, err := GitIgnored(t.Context(), t.TempDir(), []string{"x.priv", "x.py"}); err != nil || len(got) != 1 || !got["x.priv"] {
		t.Errorf("got %v, %v", got, err)
	}
}

func TestDeletedDirectoryIsIgnoredOnlyByAPatternForItself(t *testing.T) {
	dir := t.TempDir()
	must(t, os.WriteFile(dir+"/.gitignore", []byte("notes/\ndata/*.csv\n"), 0o644))
	got, err := GitIgnored(t.Context(), dir, []string{"notes", "notes/a", "data", "data/a.csv", "data/a.py"})
	if err != nil || len(got) != 3 || !got["notes"] || !got["notes/a"] || !got["data/a.csv"] {
		t.Errorf("got %v, %v", got, err)
	}
}
