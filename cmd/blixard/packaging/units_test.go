package packaging

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestSystemdAcceptsUnits(t *testing.T) {
	if _, err := exec.LookPath("systemd-analyze"); err != nil {
		t.Skip(err)
	}
	dir := t.TempDir()
	program := filepath.Join(dir, "100% blixard")
	if err := os.WriteFile(program, nil, 0o755); err != nil {
		t.Fatal(err)
	}
	for _, user := range []bool{false, true} {
		args := []string{"verify", "--man=no"}
		for name, text := range Units(program, user) {
			args = append(args, filepath.Join(dir, name))
			if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		dropIn := filepath.Join(dir, DaemonUnit+".d", "mounts.conf")
		if err := os.MkdirAll(filepath.Dir(dropIn), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(dropIn, []byte(MountsDropIn([]string{"/mnt/100% blixard"})), 0o644); err != nil {
			t.Fatal(err)
		}

		out, err := exec.Command("systemd-analyze", args...).CombinedOutput()
		if err != nil {
			t.Errorf("systemd-analyze verify: %v\n%s", err, out)
		}
		for line := range strings.Lines(string(out)) {
			if strings.Contains(line, "blixard") && !strings.Contains(line, "DelegateSubgroup") { // new in systemd 254
				t.Error(line)
			}
		}
	}
}

func TestOnlyUnitsOfTheSystemWaitForItsDataDirectory(t *testing.T) {
	for _, user := range []bool{false, true} {
		for name, text := range Units("", user) {
			if waits := strings.Contains(text, "\nRequiresMountsFor="+DataDir+"\n"); waits == user {
				t.Errorf("%s, for a user %t:\n%s", name, user, text)
			}
		}
	}
}
