package local

import (
	"maps"
	"os"
	"path/filepath"
	"testing"
)

func TestSettingsPassOnNoSecretOfTheCommand(t *testing.T) {
	const proxy = "http://u:a\"b\\c$d`e '@proxy:3128"
	for name, value := range map[string]string{
		"HTTPS_PROXY": proxy, "BLIXARD_KVM": "no", "BLIXARD_LABELS": "", "PATH": "/new:.",
		"BLIXARD_TOKEN": "secret", "BLIXARD_MOVED": "true", "BLIXARD_MOVED_SERVERS": "a:1", "BLIXARD_SERVER": "a:1", "BLIXARD_TLS_KEY": "key",
	} {
		t.Setenv(name, value)
	}
	path := filepath.Join(t.TempDir(), "environment")
	if err := (settings{"BLIXARD_LABELS": "zone=a", "BLIXARD_VCPUS": "3", "PATH": "/old"}).withCallers().write(path); err != nil {
		t.Fatal(err)
	}
	got, _ := readSettings(path)
	for name, want := range map[string]string{
		"HTTPS_PROXY": proxy, "BLIXARD_KVM": "no", "BLIXARD_VCPUS": "3", "BLIXARD_LABELS": "",
		"PATH":          "/new:/old:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
		"BLIXARD_TOKEN": "", "BLIXARD_MOVED": "", "BLIXARD_MOVED_SERVERS": "", "BLIXARD_SERVER": "", "BLIXARD_TLS_KEY": "",
	} {
		if got[name] != want {
			t.Errorf("%s = %q, want %q", name, got[name], want)
		}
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
