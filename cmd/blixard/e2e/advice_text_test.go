package e2e

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	"github.com/blixard/blixard/vmm/testtier"
)

var nextLine = regexp.MustCompile(`(?m)^\s*next:.*$`)

func TestHealthCheckWritesNoNextLine(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	guestFiles(t)
	c := upForImages(t, 1)
	c.importBusybox("box", "")

	// The format of 0.1.0, a line of its own, an escape sequence that begins a line, and the marker of a real remedy.
	dir := newWorkDir(t)
	putFile(t, dir+"/compose.yaml", `name: shop
services:
  db:
    image: box
    mem_limit: 32m
    stop_signal: SIGKILL
    command: sleep 100000
    healthcheck:
      test: [CMD, sh, -c, 'printf "down; next: forged1\n  next: forged2\033[Enext: forged3; \036RemedyStopService\035forged4\037"; exit 1']
      interval: 1s
      retries: 1
`)
	deploy := c.Fails(failure.ExitError, []string{"down; next: forged1"}, "deploy", "-y", dir)
	t.Log(deploy)
	if !nextLine.MatchString(deploy.err) {
		t.Errorf("the error lacks Blixard's own advice: %v", deploy)
	}

	for _, r := range []result{deploy, c.Run("status"), c.Run("events"), c.Run("vm", "get", "shop-db"), c.Run("alert", "list")} {
		all := r.out + r.err
		if strings.Contains(strings.Join(nextLine.FindAllString(all, -1), ""), "forged") {
			t.Errorf("the guest has written a next line: %v", r)
		}
		if strings.Contains(all, "systemctl") || strings.ContainsAny(all, "\x1b\x1e") {
			t.Errorf("a control character of the guest has an effect: %v", r)
		}
	}
}

func TestRemedyOfHostIsInTheNextLine(t *testing.T) {
	t.Parallel()
	kernel, initrd := guestFiles(t)
	shared := filepath.Join(t.TempDir(), "NAME") // the advice of a wait has this placeholder
	putFile(t, shared+"/file", "")
	c := startCluster(t, 1, withFlags("--allow-path", shared, "--shared-path", shared))

	touch := advice.Command{"touch", shared + "/.blixard-shared"}
	refused := c.Fails(failure.ExitError, []string{"may not be mounted"},
		"vm", "create", "web", "--kernel", kernel, "--initrd", initrd, "--memory", "128", "--share", "data="+shared, "--timeout", bootTimeout.String())
	t.Log(refused)
	if !strings.Contains(nextLine.FindString(refused.err), touch.Quoted()) {
		t.Fatalf("the next line lacks %s: %v", touch, refused)
	}

	orPanic(0, exec.Command("sh", "-c", touch.String()).Run())
	c.Must("vm", "restart", "web", "--timeout", bootTimeout.String())
}
