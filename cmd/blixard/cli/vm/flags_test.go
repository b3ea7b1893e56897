package vm

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

func TestDeviceFlagSetsRequests(t *testing.T) {
	s := &blixardv1.VMSpec{}
	if err := (&SpecFlags{Device: []string{"gpu=2", "nic"}}).applyDevices(s); err != nil || len(s.Devices) != 2 || s.Devices[0].Count != 2 || s.Devices[1].Kind != "nic" {
		t.Fatal(s, err)
	}
	if err := (&SpecFlags{}).applyDevices(s); err != nil || len(s.Devices) != 2 {
		t.Error("no flag changes something")
	}
	if err := (&SpecFlags{Device: []string{"gpu=0"}}).applyDevices(s); err == nil {
		t.Error("gpu=0 is fine")
	}
	if err := (&SpecFlags{Device: []string{"none"}}).applyDevices(s); err != nil || s.Devices != nil {
		t.Error(s.Devices, err)
	}
}

func TestShareFlagSetsShares(t *testing.T) {
	s := &blixardv1.VMSpec{}
	if err := (&SpecFlags{Share: []string{"www=/srv/www", "src=/srv/a=b:ro"}}).applyShares(s); err != nil || len(s.Shares) != 2 ||
		s.Shares[0].Tag != "www" || s.Shares[0].Source != "/srv/www" || s.Shares[0].ReadOnly ||
		s.Shares[1].Source != "/srv/a=b" || !s.Shares[1].ReadOnly {
		t.Fatal(s, err)
	}
	if err := (&SpecFlags{}).applyShares(s); err != nil || len(s.Shares) != 2 {
		t.Error("no flag changes something")
	}
	for _, bad := range []string{"/srv", "www=srv", "=/srv", "www"} {
		if err := (&SpecFlags{Share: []string{bad}}).applyShares(s); err == nil {
			t.Error(bad, "is fine")
		}
	}
	if err := (&SpecFlags{Share: []string{"none"}}).applyShares(s); err != nil || s.Shares != nil {
		t.Error(s.Shares, err)
	}
	d, err := draft.ReadSpecs("-", strings.NewReader("name: web\nboot: {kernel: sha256:"+strings.Repeat("a", 64)+"}\nshares:\n  - {tag: www, source: /srv/www, read_only: true}\n"))
	if err != nil || len(d[0].Spec.Shares) != 1 || !d[0].Spec.Shares[0].ReadOnly {
		t.Error(d, err)
	}
	notes := strings.Join(resource.NodeDetails(&logv1.HostFacts{SharesWhy: "there is no virtiofsd"}), "\n")
	if !strings.Contains(notes, "directories can't be shared with VMs: there is no virtiofsd") {
		t.Error(notes)
	}
	if notes := strings.Join(resource.NodeDetails(&logv1.HostFacts{Shares: true, AllowPaths: []string{"/srv", "/data"}}), "\n"); !strings.Contains(notes, "directories that VMs may share: /srv, /data") {
		t.Error(notes)
	}
}

func TestPortsGoToTheFirstNetwork(t *testing.T) {
	for want, networks := range map[string][]string{"default": nil, "shop": {"shop,10.1.0.5"}} {
		spec := &blixardv1.VMSpec{}
		err := (&SpecFlags{Network: networks, Port: []string{"8080:80"}}).applyNetworks(spec)
		if err != nil || len(spec.Interfaces) != 1 || spec.Interfaces[0].GetNetwork() != want || spec.Interfaces[0].Ports[0].HostPort != 8080 {
			t.Error(err, spec.Interfaces)
		}
	}
}

func TestPortFlagKeepsInterfacesOfNixOS(t *testing.T) {
	d, err := draft.ReadSpecs("-", strings.NewReader("{name: a, hypervisor: qemu, nixos: {}, interfaces: [{user: {}, mac: '02:00:00:00:00:01'}]}"))
	if err != nil {
		t.Fatal(err)
	}
	for range 2 { // the second flag replaces the ports of the first
		if err := (&SpecFlags{Port: []string{"8080:80"}}).applyNetworks(d[0].Spec); err != nil || d[0].Validate() != nil || len(d[0].Spec.Interfaces) != 2 {
			t.Error(err, d[0].Validate(), d[0].Spec)
		}
	}
}

func TestSetFlagIsAppliedLast(t *testing.T) {
	d, err := parseArgs(t, "create", "web", "--set", "memory=2GiB", "--memory", "1GiB", "--image", "nginx").Create.draftFromFlags()
	if err != nil || d.Spec.MemoryBytes != 2<<30 {
		t.Error(d, err)
	}
	if _, err := parseArgs(t, "create", "web", "--set", "vcpus").Create.draftFromFlags(); err == nil || !strings.Contains(err.Error(), "want KEY=VALUE") {
		t.Error(err)
	}
}
