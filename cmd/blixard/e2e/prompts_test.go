package e2e

import (
	"testing"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

func TestCtrlCEndsEachPrompt(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.Must("volume", "create", "data", "--size", "16Mi")

	for prompt, args := range map[string][]string{
		"Password: ":     {"login", "127.0.0.1:1", "-u", "ann"},
		"Value of key: ": {"secret", "create", "key"},
		`\[y/N\] `:       {"volume", "delete", "data"},
	} {
		s := c.openScreen(args...)
		s.expect("", prompt)
		s.expectExit("\x03", failure.ExitInterrupted)

		if settings := orPanic(unix.IoctlGetTermios(int(s.master.Fd()), unix.TCGETS)); settings.Lflag&unix.ECHO == 0 {
			t.Errorf("%q leaves the terminal without an echo", args)
		}
	}
}
