package local

import (
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
)

func TestSettingsPassOnNoSecretOfTheCommand(t *testing.T) {
	const proxy = "http://u:a\"b\\c$d`e '@proxy:3128"
	t.Setenv("GITHUB_TOKEN", "secret")
	newDir := t.TempDir()
	oldDir := t.TempDir()
	for name, value := range map[string]string{
		"HTTPS_PROXY": proxy, "BLIXARD_KVM": "no", "BLIXARD_LABELS": "", "PATH": newDir + ":.",
		"BLIXARD_TOKEN": "secret", "BLIXARD_MOVED": "true", "BLIXARD_MOVED_SERVERS": "a:1", "BLIXARD_SERVER": "a:1", "BLIXARD_TLS_KEY": "key",
	} {
		t.Setenv(name, value)
	}
	path := filepath.Join(t.TempDir(), "environment")
	if err := (settings{"BLIXARD_LABELS": "zone=a", "BLIXARD_VCPUS": "3", "PATH": oldDir}).withCallers().write(path); err != nil {
		t.Fatal(err)
	}
	got, _ := readSettings(path)
	for name, want := range map[string]string{
		"HTTPS_PROXY": proxy, "BLIXARD_KVM": "no", "BLIXARD_VCPUS": "3", "BLIXARD_LABELS": "",
		"PATH":          newDir + ":" + oldDir + ":/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
		"BLIXARD_TOKEN": "", "BLIXARD_MOVED": "", "BLIXARD_MOVED_SERVERS": "", "BLIXARD_SERVER": "", "BLIXARD_TLS_KEY": "",
	} {
		if got[name] != want {
			t.Errorf("%s = %q, want %q", name, got[name], want)
		}
	}
	node := Node{Detached: true, Env: got.environ()}
	if env := strings.Join(node.Command().Env, " "); strings.Contains(env, "secret") || !strings.Contains(env, proxy) {
		t.Errorf("a daemon without systemd gets %s", env)
	}
	if st, err := os.Stat(path); err != nil || st.Mode() != 0o600 {
		t.Errorf("others can read the file: %v, %v", st, err)
	}
}

func TestReadSettingsOfEditedFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "environment")
	if err := os.WriteFile(path, []byte("# A=1\nB=plain text \n C = 'a\\\"b'\nnonsense\nD=\"\\$x\"\n\x00\x00"), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := readSettings(path); err != nil || !maps.Equal(got, settings{"B": "plain text", "C": `a\"b`, "D": "$x"}) {
		t.Error(got, err)
	}
}

func TestRootTrustsNoPathOfOtherUsers(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("the test needs root")
	}
	own := t.TempDir()
	open := t.TempDir()
	foreign := t.TempDir()
	if err := errors.Join(os.Chmod(open, 0o777|os.ModeSticky), os.Chown(foreign, 1000, 1000), os.Mkdir(foreign+"/bin", 0o755),
		os.Symlink(foreign+"/bin", own+"/link"), os.Symlink(own, foreign+"/link")); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", strings.Join([]string{open, foreign + "/bin", own + "/link", foreign + "/link", open + "/missing", own}, ":"))
	want := own + ":" + strings.Join(systemPath, ":")
	if got := (settings{}).withCallers()["PATH"]; got != want {
		t.Errorf("PATH = %s, want %s", got, want)
	}
}

// A stored variable would override the configuration.
func TestFirstStartKeepsConfiguredAllow(t *testing.T) {
	m := NewMachine(t.TempDir(), "/nonexistent", Output{Messages: io.Discard, Progress: func(string) {}})
	m.Node.Program = "false"
	ofEarlierNode := cmdclient.Demand{Allow: []string{"process"}, AllowInputs: []string{"any"}}
	if err := m.StoreFlags(ofEarlierNode); err != nil {
		t.Fatal(err)
	}

	_ = m.start(t.Context(), cmdclient.Demand{}) // fails after it has stored the settings
	if flags := m.StoredFlags(); len(flags) > 0 {
		t.Errorf("the new node has the flags %q", flags)
	}
}
