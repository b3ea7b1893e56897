package doctor

import (
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/local"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func TestEachProblemHasRemedy(t *testing.T) {
	used, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer used.Close()
	config := filepath.Join(t.TempDir(), "blixard.toml")
	if err := os.WriteFile(config, []byte("colour = 1"), 0o600); err != nil {
		t.Fatal(err)
	}
	for name, value := range map[string]string{"PATH": t.TempDir(), "BLIXARD_CONFIG": config, "BLIXARD_KVM": "no", "BLIXARD_CGROUP": "none",
		"BLIXARD_NETWORK_MODE": "rootless", "BLIXARD_LISTEN": used.Addr().String(), "BLIXARD_ADVERTISE": "169.254.3.4:7946"} {
		t.Setenv(name, value)
	}
	want := map[string]string{
		"config": "FAILED colour", "kvm": "WARNING turn KVM off", "qemu": "FAILED not installed", "agent": "FAILED is missing",
		"cgroups": "WARNING no limits", "service": "WARNING not a service", "network": "OK rootless", "port": "FAILED another program",
		"freezer": "WARNING kills a VM", "address": "FAILED link-local",
	}
	for _, c := range Examine(t.Context(), local.NewMachine(t.TempDir(), t.TempDir(), local.Output{Messages: io.Discard})).Checks {
		result, text, _ := strings.Cut(want[c.Name], " ")
		if !strings.HasSuffix(c.Result.String(), result) || !strings.Contains(c.Message, text) {
			t.Errorf("%v, want %s", c, want[c.Name])
		}
		if (c.Advice == "") != (c.Result == blixardv1.CheckResult_CHECK_RESULT_OK) {
			t.Errorf("only problems have a remedy: %v", c)
		}
		if c.Name == "kvm" && !strings.Contains(c.Advice, "unset BLIXARD_KVM") {
			t.Errorf("the remedy does not name the environment: %v", c)
		}
		delete(want, c.Name)
	}
	if len(want) > 0 {
		t.Errorf("missing checks: %v", want)
	}
}

func TestJudgeDisk(t *testing.T) {
	for _, c := range []struct {
		free     uint64
		inMemory bool
		want     string
	}{{minFreeBytes - 1, false, "FAILED"}, {minFreeBytes, false, "WARNING"}, {lowFreeBytes, false, "OK"}, {lowFreeBytes, true, "WARNING"}} {
		if got := judgeDisk("/data", c.free, c.inMemory); !strings.HasSuffix(got.Result.String(), c.want) {
			t.Errorf("%+v: %v", c, got)
		}
	}
}
