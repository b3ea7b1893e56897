package sheetfile

import (
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/cluster"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backup/sheet"
	"github.com/blixard/blixard/vmm/durable"
)

func TestDefaultPathIsBesideTheContexts(t *testing.T) {
	account, err := user.Current()
	if err != nil {
		t.Skip(err)
	}
	inOwnHome := filepath.Join(account.HomeDir, ".config/blixard/recovery-sheet.txt")

	for _, c := range []struct {
		name, home, contexts, sudoUser, want string
	}{
		{name: "usual", home: "/home/ann", want: "/home/ann/.config/blixard/recovery-sheet.txt"},
		{name: "another store", home: "/home/ann", contexts: "/srv/logins", want: "/srv/logins/recovery-sheet.txt"},
		{name: "without HOME", want: inOwnHome},
		{name: "sudo keeps HOME", home: "/home/ann", sudoUser: "ann", want: inOwnHome},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.sudoUser != "" && os.Geteuid() != 0 {
				t.Skip("needs root")
			}
			t.Setenv("XDG_CONFIG_HOME", "")
			t.Setenv("HOME", c.home)
			t.Setenv("BLIXARD_CONTEXT_DIR", c.contexts)
			t.Setenv("SUDO_USER", c.sudoUser)
			if got, err := DefaultPath(); got != c.want {
				t.Errorf("got %q and %v, want %s", got, err, c.want)
			}
		})
	}
}

func TestFindBeginsAtTheTop(t *testing.T) {
	dir := t.TempDir()
	text := sheet.Format(&blixardv1.RecoverySheet{ClusterId: "c", Target: "/backups", Credentials: &blixardv1.BackupCredentials{Password: "p"}})
	for name, content := range map[string][]byte{"a/1": nil, "a/2": nil, "a/deep/notes": text, "z": nil} {
		if err := durable.WriteFileWithParents(filepath.Join(dir, name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if got := Find(dir, AllFiles); got != dir+"/a/deep/notes" {
		t.Errorf("among all files: got %q", got)
	}
	if got := Find(dir, 3); got != "" {
		t.Errorf("among three files: got %q", got)
	}

	if err := os.WriteFile(dir+"/z", text, 0o600); err != nil {
		t.Fatal(err)
	}
	if got := Find(dir, 3); got != dir+"/z" {
		t.Errorf("with a sheet at the top: got %q", got)
	}
}

func TestSavedStateIsRefusedLikeASheet(t *testing.T) {
	for _, c := range []struct {
		name, content string
		isState       bool
	}{
		{name: "small state", content: cluster.BackupMagic + "records", isState: true},
		{name: "state above the size of a sheet", content: cluster.BackupMagic + strings.Repeat("r", sheet.MaxBytes), isState: true},
		{name: "state of a later format", content: "blixard backup 100\nrecords", isState: true},
		{name: "script", content: "blixard backup create\n"},
		{name: "text that quotes the first line", content: "It begins with\n" + cluster.BackupMagic},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			if err := os.WriteFile(dir+"/notes", []byte(c.content), 0o600); err != nil {
				t.Fatal(err)
			}

			err := Refuse(dir, "the build")
			if (err != nil) != c.isState || IsIn([]byte(c.content)) != c.isState {
				t.Fatalf("Refuse returns %v, and IsIn %t", err, IsIn([]byte(c.content)))
			}
			if err != nil && !strings.Contains(err.Error(), "the build would get the saved cluster state "+dir+"/notes") {
				t.Error(err)
			}
		})
	}
}
