package local

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestUnitText(t *testing.T) {
	t.Parallel()
	text := unitText("/usr/bin:/opt/a b", []string{`/opt/100% "x"/blixard`, "serve", "--data-dir", "/var/$lib"})
	for _, line := range []string{
		`ExecStart="/opt/100%% \"x\"/blixard" "serve" "--data-dir" "/var/$$lib"`,
		`Environment="PATH=/usr/bin:/opt/a b"`,
	} {
		if !strings.Contains(text, line+"\n") {
			t.Errorf("%s is not in\n%s", line, text)
		}
	}
	analyze, err := exec.LookPath("systemd-analyze")
	if err != nil {
		t.Skip(err)
	}
	file := filepath.Join(t.TempDir(), Unit)
	if err := os.WriteFile(file, []byte(unitText("/usr/bin", []string{"/bin/true", "serve"})), 0o600); err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command(analyze, "verify", "--man=no", file).CombinedOutput()
	if err != nil {
		t.Errorf("systemd-analyze verify: %v\n%s", err, out)
	}
	for line := range strings.Lines(string(out)) {
		if strings.Contains(line, Unit) && !strings.Contains(line, "DelegateSubgroup") { // new in systemd 254
			t.Error(line)
		}
	}
}
