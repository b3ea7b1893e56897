package daemon

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/mtls"
)

func writeTempFile(t *testing.T, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

var testInvitation = (&mtls.Token{Addresses: []string{"n1:7946"}, CA: "ca", Secret: "secret"}).String()

func TestInvitationIsReadAsPeopleSaveIt(t *testing.T) {
	for name, content := range map[string]string{
		"no newline":       testInvitation,
		"a newline":        testInvitation + "\n",
		"CRLF and BOM":     "\ufeff" + testInvitation + "\r\n",
		"the whole output": "The token is valid until tomorrow.\nblixard cluster join " + testInvitation + "\n",
	} {
		if token, err := readInvitation(writeTempFile(t, content)); err != nil || token.String() != testInvitation {
			t.Errorf("%s: %v, %v", name, token, err)
		}
	}
}

func TestUnusableInvitationFileIsNotQuoted(t *testing.T) {
	pipe := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		t.Fatal(err)
	}

	for name, path := range map[string]string{
		"missing":        filepath.Join(t.TempDir(), "missing"),
		"a directory":    t.TempDir(),
		"a named pipe":   pipe,
		"empty":          writeTempFile(t, ""),
		"cut off":        writeTempFile(t, testInvitation[:30]),
		"another secret": writeTempFile(t, "hunter2"),
	} {
		_, err := readInvitation(path)
		if err == nil || strings.Contains(err.Error(), testInvitation[:10]) || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestDataDirIsEmptyOnlyWithoutRemainsOfANode(t *testing.T) {
	for _, c := range []struct {
		name, files string
		isEmpty     bool
	}{
		{"after a first start", "blixard.db blixard.db.wal tls artifacts cache run-dir local.json lost+found", true},
		{"after a crash in a join", "blixard.db tls address joining invitation", true},
		{"after the loss of the database", "tls invitation", false},
		{"with disks", "host", false},
		{"with disks, after a failed join", "host joining", false},
		{"with the keys of an earlier cluster", "secrets.key.0123", false},
	} {
		dir := t.TempDir()
		for file := range strings.FieldsSeq(c.files) {
			if err := os.WriteFile(filepath.Join(dir, file), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		d := &daemon{cfg: &Config{DataDir: dir, CacheDir: filepath.Join(dir, "cache")}}
		if err := d.checkDataDirEmpty(); (err == nil) != c.isEmpty {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

// adviceAfter returns the next step that a node n2 shows after a refusal of its join.
func adviceAfter(t *testing.T, reason string) string {
	d := &daemon{cfg: &Config{Name: "n2", DataDir: t.TempDir()}, log: slog.New(slog.DiscardHandler)}
	(&selfJoin{d: d}).handleFailure(&apierr.Refusal{Detail: &logv1.Error{Reason: reason}})
	return d.joinProblem.Load().GetAdvice()
}

func TestSpentNameAdvisesAMountBeforeARemoval(t *testing.T) {
	before, _, advisesRemoval := strings.Cut(adviceAfter(t, text.NameNotInvited.Name), "blixard node remove --lost n2")
	if !advisesRemoval || !strings.Contains(before, "mount them") {
		t.Errorf("the advice begins with %q", before)
	}
}

func TestRefusedJoinAlwaysHasANextStep(t *testing.T) {
	if adviceAfter(t, text.NodeWithoutRole.Name) == "" {
		t.Error("the node shows no next step")
	}
}

func TestOwnAdviceIsReplacedOnlyForAFailedConnection(t *testing.T) {
	for want, err := range map[string]error{
		failure.ClockAdvice:     checkClock(&logv1.CheckAdmissionResponse{}, time.Now()),
		"the setting advertise": notAdmitted("n1:7946", syscall.ECONNREFUSED),
	} {
		d := &daemon{cfg: &Config{Name: "n2"}, log: slog.New(slog.DiscardHandler)}
		(&selfJoin{d: d}).handleFailure(err)
		if got := d.joinProblem.Load().GetAdvice(); !strings.Contains(got, want) {
			t.Errorf("the advice is %q, want %q", got, want)
		}
	}
}

func TestLinkMayLeadThroughTheStoreButNotIntoIt(t *testing.T) {
	store, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	etc := t.TempDir()
	err = errors.Join(
		os.WriteFile(store+"/text", []byte(testInvitation), 0o444),
		os.Symlink(store+"/text", etc+"/public"),
		os.Symlink(writeTempFile(t, testInvitation), store+"/link"),
		os.Symlink(store+"/link", etc+"/secret"),
	)
	if err != nil {
		t.Fatal(err)
	}

	if checkNotInStore(etc+"/public", store) == nil {
		t.Error("a link to a file in the store is accepted")
	}
	if err := checkNotInStore(etc+"/secret", store); err != nil {
		t.Errorf("a secret outside of the store is refused: %v", err)
	}
}

func TestCheckConfig(t *testing.T) {
	for _, c := range []struct{ name, content, wantError string }{
		{"programs and users of another machine", "vm_users = 'nobody-here'\n[nix]\npath = '/missing/bin/nix'", ""},
		{"a BOM and CRLF", "\ufeffname = 'n1'\r\ninvitation_file = '/run/secrets/missing'\r\n", ""},
		{"an advertise that the environment may add", "listen = '0.0.0.0:7946'", ""},
		{"a listen that the environment may replace", "listen = 'none'\nadvertise = 'n1:7946'", ""},
		{"a misspelt name", "advertize = 'n1:7946'", "unknown key advertize"},
		{"a misspelt name in a section", "[nix]\njob = 2", "unknown key nix.job"},
		{"a hyphen", "invitation-file = '/a'", "(did you mean invitation_file?)"},
		{"a setting in a section", "[capacity]\ninvitation_file = '/a'", "did you mean invitation_file at the top"},
		{"a setting without its section", "memory = '1GiB'", "did you mean memory below [capacity] or [nix]?"},
		{"a setting among the labels", "[labels]\ninvitation_file = '" + testInvitation + "'", "is a setting, not a label"},
		{"a label with the name of an older setting", "[labels]\nkvm = 'yes'", ""},
		{"a wrong type", "guest_nice = 'five'", "line 1"},
		{"a wrong value", "kvm = 'maybe'", "want auto, yes or no"},
		{"a wrong port", "listen = '10.0.0.1:79460'", "invalid port"},
		{"a wrong range", "vm_users = '9-1'", "not a range"},
		{"the invitation in place of its file", "invitation_file = '" + testInvitation + "'", "not the invitation itself"},
		{"an invitation in the Nix store", "invitation_file = '/nix/store/abc-invitation'", "Nix store"},
	} {
		err := CheckConfig(writeTempFile(t, c.content))
		switch {
		case (err == nil) != (c.wantError == ""):
			t.Errorf("%s: %v", c.name, err)
		case err != nil && (!strings.Contains(err.Error(), c.wantError) || mtls.HasToken(err.Error())):
			t.Errorf("%s: %v, want %q without the invitation", c.name, err, c.wantError)
		}
	}
}
