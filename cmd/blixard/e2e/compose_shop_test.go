package e2e

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/testtier"
)

// shopProject is testdata/shop on three hosts, and its customer at the floating address.
type shopProject struct {
	*database
	dir       string
	lastOrder atomic.Int64
	confirmed sync.Map // the ids of orders
}

func TestComposeShopServesThroughRolloutsDrainsAndPowerCut(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	s := startShopProject(t)
	s.deployVersion("1", true)
	s.Eventually(bootTimeout, "the shop answers", func() error { _, err := s.request("/setup", time.Minute); return err })
	if hosts := map[*Node]bool{s.HostOf("app-1"): true, s.HostOf("app-2"): true, s.HostOf("app-3"): true}; len(hosts) != 3 {
		t.Errorf("three replicas are on %d hosts", len(hosts))
	}
	if vm, _ := s.VM("app-1"); vm.Status.Replica != logv1.ReplicaState_REPLICA_STATE_SERVING {
		t.Errorf("app-1 listens, and has the state %v", vm.Status.Replica)
	}
	s.expectVersion("1")
	order := func() error { return s.placeOrder(time.Minute) }

	s.servesDuring("the update", order, func() { s.deployVersion("2", true) })
	s.expectVersion("2")
	s.servesDuring("the failed update and its rollback", order, func() {
		if output := s.deployVersion("broken", false); !strings.Contains(output, "this version can't start") {
			t.Error("the deploy has not printed the output of the replica")
		}
	})
	s.expectVersion("2")

	// Together, these drains move each VM that a request passes, and the floating address.
	drained := map[*Node]bool{}
	for _, n := range []*Node{s.HostOf("proxy"), s.HostOf("db"), s.awaitHolder(floatingAddresses[0])} {
		if !drained[n] {
			s.servesDuring("the drain of "+n.Name, order, func() { s.runLong(true, "node", "drain", "--yes", n.Name) })
			s.Must("node", "uncordon", n.Name)
		}
		drained[n] = true
	}

	lost := s.Named(s.awaitStatus("an in-sync copy", (*blixardv1.VMStatus).GetSurvivesHostLoss).Node)
	t.Logf("%s loses its power, and %s holds the address:\n%s", lost.Name, s.awaitHolder(floatingAddresses[0]).Name, s.Must("ps"))
	orderQuickly := func() error { return s.placeOrder(5 * time.Second) }
	askDuring(orderQuickly, func() {
		time.Sleep(time.Second) // orders are on their way during the cut
		start := time.Now()
		s.cutPower(lost)
		s.poll("an order after the power cut", orderQuickly)
		t.Logf("time without service: %v", time.Since(start).Round(100*time.Millisecond))
		t.Logf("the cut was at %s:\n%s%s", start.Format(time.TimeOnly),
			s.Must("events", "--since", time.Since(start).Round(time.Second).String()), s.Must("logs", "-t", "db"))
	})
	var stored []string
	s.poll("the list of orders", func() (err error) { stored, err = s.request("/orders", time.Minute); return err })
	count := 0
	for id := range s.confirmed.Range {
		count++
		if !slices.Contains(stored, id.(string)) {
			t.Errorf("the confirmed order %s is lost", id)
		}
	}
	t.Logf("checked %d confirmed orders", count)
}

func startShopProject(t *testing.T) *shopProject {
	if _, err := exec.LookPath("buildah"); err != nil {
		t.Skip("there is no buildah: run scripts/setup --slow")
	}
	s := &shopProject{database: startMachines(t, &logv1.Settings{}, "postgres:17", "nginx"), dir: t.TempDir()}
	orPanic(0, os.CopyFS(s.dir, os.DirFS("testdata/shop")))
	build := exec.Command("go", "build", "-o", filepath.Join(s.dir, "app/app"), "./testdata/shop/app")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	storage := filepath.Join(t.TempDir(), "storage")
	orPanic(0, os.WriteFile(storage+".conf", fmt.Appendf(nil, "[storage]\ndriver = 'vfs'\ngraphroot = %q\nrunroot = %q\n", storage, storage+".run"), 0o644))
	s.env = append(s.env, "BLIXARD_BUILDER=buildah", "CONTAINERS_STORAGE_CONF="+storage+".conf")
	s.Must("address", "create", floatingAddresses[0])
	return s
}

// runLong runs a command that waits for several guests, and returns its output.
func (s *shopProject) runLong(succeeds bool, args ...string) string {
	s.t.Helper()
	r := runAndCapture(s.t, s.Command(s.t.Context(), append(args, "--timeout", "10m")...), "")
	s.t.Logf("blixard %s: %v", strings.Join(args, " "), r)
	if (r.code == 0) != succeeds {
		s.t.FailNow()
	}
	return r.out + r.err
}

func (s *shopProject) deployVersion(version string, succeeds bool) string {
	s.t.Helper()
	orPanic(0, os.WriteFile(filepath.Join(s.dir, "app/version"), []byte(version), 0o644))
	return s.runLong(succeeds, "deploy", "--yes", "-f", filepath.Join(s.dir, "compose.yaml"))
}

// request returns the words of an answer. The first one is REPLICA/VERSION. No request is repeated.
func (s *shopProject) request(path string, timeout time.Duration) ([]string, error) {
	dial := func(_ context.Context, network, to string) (net.Conn, error) {
		return s.client.Dial(network, nil, to, timeout)
	}
	client := http.Client{Timeout: timeout, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	r, err := client.Post("http://"+floatingAddresses[0]+path, "", nil)
	if err != nil {
		return nil, err
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if r.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %.200q", r.Status, body)
	}
	return strings.Fields(string(body)), err
}

func (s *shopProject) placeOrder(timeout time.Duration) error {
	id := fmt.Sprint(s.lastOrder.Add(1))
	_, err := s.request("/orders/"+id, timeout)
	if err == nil {
		s.confirmed.Store(id, true)
	}
	return err
}

// expectVersion checks that all three replicas answer, and only with one version.
func (s *shopProject) expectVersion(version string) {
	s.t.Helper()
	seen := map[string]bool{}
	for range 100 {
		words, err := s.request("/orders", time.Minute)
		if err != nil || !strings.HasSuffix(words[0], "/"+version) {
			s.t.Fatalf("got %.40s and %v, want the version %s", strings.Join(words, " "), err, version)
		}
		seen[words[0]] = true
		if len(seen) == 3 {
			return
		}
	}
	s.t.Fatalf("only %v answer", slices.Sorted(maps.Keys(seen)))
}
