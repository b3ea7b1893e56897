package microvm

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/executor/migrate"
)

func TestQueryStateUsesEachHypervisorsAPI(t *testing.T) {
	dir := t.TempDir()
	answers := map[string]string{}
	l, err := net.Listen("unix", filepath.Join(dir, "a.sock"))
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet || answers[r.URL.Path] == "" {
			http.Error(w, "[]", http.StatusInternalServerError) // like cloud-hypervisor before it has created its VM
			return
		}
		fmt.Fprint(w, answers[r.URL.Path])
	}))
	const (
		cloud       = blixardv1.Hypervisor_HYPERVISOR_CLOUD_HYPERVISOR
		firecracker = blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER
	)
	state := func(h blixardv1.Hypervisor, socket string) (state driver.State) {
		_ = callControl(t.Context(), h, filepath.Join(dir, socket), func(ctx context.Context, c driver.Control) (err error) {
			state, err = c.QueryState(ctx)
			return err
		})
		return state
	}
	for _, c := range []struct {
		hypervisor   blixardv1.Hypervisor
		path, answer string
		want         driver.State
	}{
		{firecracker, "/", `{"id":"a","state":"Running","vmm_version":"1"}`, driver.Running},
		{firecracker, "/", `{"id":"a","state":"Paused"}`, driver.Paused},
		{firecracker, "/", `{"id":"a","state":"Not started"}`, driver.NotRunning},
		{firecracker, "/api/v1/vm.info", `{"state":"Running"}`, driver.NotRunning},
		{cloud, "/api/v1/vm.info", `{"config":{"cpus":{}},"state":"Running","memory_actual_size":1}`, driver.Running},
		{cloud, "/api/v1/vm.info", `{"state":"Paused"}`, driver.Paused},
		{cloud, "/api/v1/vm.info", `{"state":"Created"}`, driver.NotRunning},
		{cloud, "/", `{"state":"Running"}`, driver.NotRunning},
		{cloud, "/api/v1/vm.info", `"state"`, driver.NotRunning},
		{blixardv1.Hypervisor_HYPERVISOR_QEMU, "/", `{"state":"Running"}`, driver.NotRunning},
	} {
		clear(answers)
		answers[c.path] = c.answer
		if got := state(c.hypervisor, "a.sock"); got != c.want {
			t.Errorf("%+v: %v", c, got)
		}
	}
	if state(firecracker, "none.sock") != driver.NotRunning {
		t.Error("nobody runs")
	}
}

func TestDifferentRunnersHaveDifferentShapes(t *testing.T) {
	a := migrate.ShapeWith("9.2", runnerShape("/nix/store/a", false))
	b := migrate.ShapeWith("9.2", runnerShape("/nix/store/b", false))
	if err := migrate.CompareShapes(a, b); err == nil || !strings.Contains(err.Error(), "/nix/store/a") {
		t.Error(err)
	}
}
