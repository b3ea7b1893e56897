package daemon

import (
	"path/filepath"
	"testing"

	"github.com/blixard/blixard/durable"
)

func TestJoinedNodeDoesNotDefaultToLoopback(t *testing.T) {
	joined := t.TempDir()
	if err := durable.WriteFile(filepath.Join(joined, addressFileName), []byte("10.0.0.3:7946\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ dir, listen, want string }{
		{t.TempDir(), "", "127.0.0.1:7946"},
		{joined, "", NoPort},
		{joined, "10.0.0.4:1", "10.0.0.4:1"},
	} {
		cfg := Config{Name: "n", DataDir: c.dir, Listen: c.listen}
		if err := cfg.Defaults(); err != nil || cfg.Listen != c.want {
			t.Errorf("%+v: listen = %q (%v)", c, cfg.Listen, err)
		}
	}
}
