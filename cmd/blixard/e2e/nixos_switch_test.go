package e2e

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// A guest with nginx and PostgreSQL gets good and bad updates. The stand-in has no switch-to-configuration.
func TestNixOSStoryOfUpdates(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	if os.Getenv(nixOSInputsEnv) == "" {
		t.Skipf("%s is not set: see docs/dev/tests.md", nixOSInputsEnv)
	}
	s := startDiaryStory(t, nixOSGuest{})
	s.settings.WebPort = freePort(t)
	s.release("one", "")
	s.Must(s.deploy("--copies", "2")...)
	s.expectPage("one")
	s.write("monday")

	s.say("a line of nginx changes, while a client of PostgreSQL is connected")
	s.inGuest(`systemd-run --uid=postgres "$(command -v psql)" -c 'select pg_sleep(1e6)'`)
	const findClient = `psql -Atc "select 'client', pid, backend_start from pg_stat_activity where wait_event = 'PgSleep'"`
	s.awaitText("client|", "exec", "-u", "postgres", "diary", "sh", "-c", findClient)
	client := s.Must("exec", "-u", "postgres", "diary", "sh", "-c", findClient)
	s.release("two", "")
	s.mustPrint([]string{"configuration switch", "diary will restart nginx.service"}, s.deploy("--dry-run", "--build-here")...)
	s.expectPage("one")

	// The dry run has evaluated and built the system.
	deployTime := s.timeUntilPage("two", func() {
		s.mustPrint([]string{"diary will restart nginx.service", "diary has switched on"}, s.deploy()...)
	})
	s.mustPrint([]string{strings.TrimSpace(client)}, "exec", "-u", "postgres", "diary", "sh", "-c", findClient)
	second := s.inGuest("readlink /run/current-system")
	aloneTime := s.timeUntilPage("one", func() { s.inGuest("/run/booted-system/bin/switch-to-configuration test") })
	s.inGuest(second + "/bin/switch-to-configuration test")
	s.t.Logf("the line was live after %v, and with switch-to-configuration alone after %v", deployTime, aloneTime)

	s.say("a service dies after five seconds")
	s.release("three", "dies")
	s.t.Log(s.Fails(failure.ExitError, []string{"has switched, but units have failed", "dying.service", "was rolled back"}, s.deploy()...))
	s.expectPage("two")

	s.say("a system has no network")
	s.release("four", "offline")
	s.t.Log(s.Fails(failure.ExitError, []string{"address", "was rolled back"}, s.deploy()...))
	s.expectPage("two")

	s.say("the host loses its power during a switch")
	s.inGuest("touch /run/hold")
	s.release("five", "")
	deployed := make(chan error, 1)
	go func() { deployed <- s.Run(s.deploy()...).asError() }()
	s.inGuest("until [ -e /run/held ]; do sleep 1; done")
	s.collectGarbage()
	s.loseHost()
	if err := <-deployed; err != nil {
		s.t.Fatal(err)
	}
	s.expectPage("five")
	s.expectAnswer("five")

	s.say("the kernel changes")
	kernel := s.inGuest("uname -r")
	s.settings.LatestKernel = true
	s.release("six", "")
	s.mustPrint([]string{"restart, because the kernel changes", "diary gets linux", "diary has booted on"}, s.deploy()...)
	s.expectAnswer("six")
	if s.inGuest("uname -r") == kernel {
		s.t.Errorf("the guest still runs Linux %s", kernel)
	}
}

// release commits a version of the flake, with a fault of shop.nix or "".
func (s *diaryStory) release(version, fault string) {
	s.settings.Version = version
	s.settings.Fault = fault
	s.commitSettings()
}

func (s *diaryStory) inGuest(script string) string {
	s.t.Helper()
	return strings.TrimSpace(s.Must("exec", "diary", "sh", "-ec", script))
}

// readPage returns the answer of nginx, or the text of an error.
func (s *diaryStory) readPage() string {
	client := http.Client{Timeout: RequestTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Get(fmt.Sprint("http://127.0.0.1:", s.settings.WebPort))
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	page, _ := io.ReadAll(resp.Body) // a part is not the expected page
	return string(page)
}

func (s *diaryStory) expectPage(want string) {
	s.t.Helper()
	if got := s.readPage(); got != want {
		s.t.Fatalf("nginx answers %q, want %q", got, want)
	}
}

// timeUntilPage calls change, and returns how long after its beginning nginx has first served a page.
func (s *diaryStory) timeUntilPage(page string, change func()) time.Duration {
	s.t.Helper()
	began := time.Now()
	took := make(chan time.Duration, 1)
	go func() {
		for s.readPage() != page && s.test.Context().Err() == nil {
			time.Sleep(100 * time.Millisecond)
		}
		took <- time.Since(began).Round(100 * time.Millisecond)
	}()

	change()
	s.expectPage(page)
	return <-took
}
