package deploy

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
)

func TestCheckoutsOfAFlakeHaveOneRepository(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("the test needs Git")
	}
	dir := t.TempDir()
	cmd := exec.Command("sh", "-ec", `commit() { git -C $1 -c user.name=a -c user.email=a@b commit -q --allow-empty -m $1; }
		git init -q a; commit a; git clone -q a clone; commit clone; git init -q b; commit b; mkdir a/sub plain`)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	of := func(name string) string { return repositoryOf(t.Context(), dir+"/"+name+"/flake.nix") }
	for name, isSame := range map[string]bool{"clone": true, "b": false, "a/sub": false, "plain": false} {
		if (of(name) == of("a")) != isSame {
			t.Errorf("%s has the repository %q, and a has %q", name, of(name), of("a"))
		}
	}
	if got := repositoryOf(t.Context(), "github:me/infra/v2"); got != "github:me/infra" {
		t.Errorf("a remote flake has the repository %q", got)
	}
}

func TestTokenOfASourceIsNotPrinted(t *testing.T) {
	c := &Cmd{Source: "git+https://hunter2@example.org/infra#"}
	if err := c.Run(t.Context(), &cmdclient.Flags{}, nil); err == nil || strings.Contains(err.Error(), "hunter2") {
		t.Errorf("the error is %v", err)
	}
}
