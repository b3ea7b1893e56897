package rollout

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// notesOfSurvivor returns the notes of a plan for which the cluster forecasts that each VM would start elsewhere.
func notesOfSurvivor(p *Plan, ties ...*blixardv1.HostTie) string {
	var forecasts []*blixardv1.HostLossForecast
	for _, c := range p.Changes() {
		forecasts = append(forecasts, &blixardv1.HostLossForecast{Vm: c.Name})
	}
	p.setTies(ties)
	p.noteSurvival(forecasts)
	p.noteTies()
	return strings.Join(p.Notes, "\n")
}

func wantInNotes(t *testing.T, notes string, phrases ...string) {
	t.Helper()
	for _, phrase := range phrases {
		words, isUnwanted := strings.CutPrefix(phrase, "!")
		if strings.Contains(notes, words) == isUnwanted {
			t.Errorf("the notes don't fit %q:\n%s", phrase, notes)
		}
	}
}

func labelledGuest(network *blixardv1.TapNetwork) *Service {
	app := flakeWithConfig("app", &blixardv1.MicrovmConfig{Stateless: true, HostInterfaces: []string{"vm-app"}})
	app.Spec.Require = map[string]string{"net": "lan"}
	if network != nil {
		app.Hosts = []*blixardv1.MicrovmHost{{
			Vm:       "app",
			Name:     "rack",
			Networks: []*blixardv1.TapNetwork{network},
			Units:    []*blixardv1.HostUnit{{Name: "renew.service", Options: []string{"script"}}},
		}}
	}
	return app
}

// store sends the spec and the record of a project's only VM. The fake builds no flake, so a rollout would not end.
func (c *fake) store(project *Project) {
	p := c.plan(project, Options{})
	change := p.Changes()[0]
	if change.Creates() {
		c.apply(p.Request(change))
	}
	if change.Creates() || change.Amends() {
		c.apply(p.acceptance(change, ""))
	}
}

func TestLabelDoesNotLetAVMWithAnInternalNetworkSurvive(t *testing.T) {
	c := newFake(t, 3)
	inner := &blixardv1.TapNetwork{Tap: "vm-app", Link: "inner", Internal: true, Subnet: "10.9.0.0/24", Gateway: "10.9.0.1", Nat: true}
	wantInNotes(t, notesOfSurvivor(c.plan(shop(labelledGuest(inner)), Options{})), "!survives", "app would not survive", "renew.service (script)",
		"'blixard network create inner 10.9.0.0/24 --gateway 10.9.0.1'", "--move-tap vm-app=inner")

	// A later plan has only the record.
	c.store(shop(labelledGuest(inner)))
	later := c.plan(shop(labelledGuest(nil)), Options{})
	wantInNotes(t, notesOfSurvivor(later), "!survives", "no other host can have this network", "!renew.service")
	if later.Changes()[0].Retag {
		t.Error("the record has changed without news of the host")
	}

	withUplink := shop(labelledGuest(&blixardv1.TapNetwork{Tap: "vm-app", Link: "inner", Uplink: "eno1"}))
	wantInNotes(t, notesOfSurvivor(c.plan(withUplink, Options{})), "app survives", "!renew.service")
	c.store(withUplink)
	wantInNotes(t, notesOfSurvivor(c.plan(shop(labelledGuest(nil)), Options{})), "app survives")
}

func TestAdviceForRoutedTapsHasAUsableGateway(t *testing.T) {
	app := labelledGuest(&blixardv1.TapNetwork{Tap: "vm-app", Internal: true, Subnet: "10.0.0.0/24", Gateway: "10.0.0.0"})
	wantInNotes(t, strings.Join(HostNotes(app, nil), "\n"), "remove 10.0.0.0 from rack", "create guests 10.0.0.0/24 --gateway 10.0.0.254")

	created := []*blixardv1.Network{{Name: "vms", Spec: &blixardv1.NetworkSpec{Cidr: "10.0.0.0/24"}}}
	wantInNotes(t, strings.Join(HostNotes(app, created), "\n"), "!network create", "--move-tap vm-app=vms")
}

func TestOnlyNewVMsAndNewPoliciesNeedTheirHosts(t *testing.T) {
	existing := &blixardv1.VM{Spec: labelledGuest(nil).Spec}
	relabelled := labelledGuest(nil)
	relabelled.Spec.Require["net"] = "dmz"
	for name, test := range map[string]struct {
		service  *Service
		existing *blixardv1.VM
		options  Options
		want     bool
	}{
		"a new VM":             {service: labelledGuest(nil), want: true},
		"a routine deploy":     {service: labelledGuest(nil), existing: existing},
		"another label":        {service: relabelled, existing: existing, want: true},
		"copies":               {service: labelledGuest(nil), existing: existing, options: Options{CopyCount: 2}, want: true},
		"copies without a tap": {service: flakeWithConfig("app", &blixardv1.MicrovmConfig{}), existing: existing, options: Options{CopyCount: 2}},
	} {
		if got := test.service.NeedsHosts(test.existing, test.options); got != test.want {
			t.Errorf("%s needs the hosts: %t", name, got)
		}
	}
}

func TestSurvivalNamesWhatNoHostReports(t *testing.T) {
	huge := flakeWithConfig("app", &blixardv1.MicrovmConfig{})
	huge.NeedsHugePages = true
	ports := []*blixardv1.PortForward{{Address: "127.0.0.1"}, {Address: "192.0.2.7"}, {}}
	for need, service := range map[string]*Service{
		"the network of vm-app":                 labelledGuest(nil),
		"enough huge pages":                     huge,
		"the address 192.0.2.7":                 flakeWithConfig("app", &blixardv1.MicrovmConfig{Ports: ports}),
		"what the flake names as vendorid=0x01": flakeWithConfig("app", &blixardv1.MicrovmConfig{OtherStorage: []string{"vendorid=0x01"}}),
		"what its prebuilt runner needs":        flakeWithConfig("app", nil),
	} {
		wantInNotes(t, notesOfSurvivor(newFake(t, 3).plan(shop(service), Options{})), "but Blixard can't check that other hosts have "+need+".")
	}

	plain := shop(flakeWithConfig("app", &blixardv1.MicrovmConfig{}))
	wantInNotes(t, notesOfSurvivor(newFake(t, 3).plan(plain, Options{})), "app survives", "!can't check")
	tie := &blixardv1.HostTie{Vm: "app", Kind: string(vmspec.TieInterface), Subject: "tap0"}
	wantInNotes(t, notesOfSurvivor(newFake(t, 3).plan(plain, Options{}), tie), "!survives", "app may not survive")
}

func TestTapThatReturnsFromItsMoveIsStillInternal(t *testing.T) {
	c := newFake(t, 3)
	c.store(shop(labelledGuest(&blixardv1.TapNetwork{Tap: "vm-app", Link: "inner", Internal: true})))

	moved := labelledGuest(nil)
	moved.Spec.GetFlake().Config.HostInterfaces = nil
	moved.Spec.GetFlake().InterfaceChanges = &blixardv1.InterfaceChanges{MovedTaps: []*blixardv1.MovedTap{{Tap: "vm-app"}}}
	p := c.plan(shop(moved), Options{})
	wantInNotes(t, notesOfSurvivor(p), "app survives", "!no other host")

	// A rollback keeps the record of the deploy that it undoes.
	c.VMs[0].Annotations = p.Changes()[0].record.accepted().annotate(nil)
	wantInNotes(t, notesOfSurvivor(c.plan(shop(labelledGuest(nil)), Options{})), "!survives", "no other host can have this network")
}

func TestAdviceForAMoveFitsTheNetworksAndTheVM(t *testing.T) {
	app := labelledGuest(&blixardv1.TapNetwork{Tap: "vm-app", Internal: true, Subnet: "10.9.0.0/24", Gateway: "10.9.0.1"})
	taken := []*blixardv1.Network{{Name: "guests", Spec: &blixardv1.NetworkSpec{Cidr: "10.8.0.0/24"}}}
	wantInNotes(t, strings.Join(HostNotes(app, taken), "\n"), "create guests-2 10.9.0.0/24", "--move-tap vm-app=guests-2 to 'vm create'")

	c := newFake(t, 3)
	declaring := shop(app)
	create := &blixardv1.CreateNetworkRequest{Name: "vms", Spec: &blixardv1.NetworkSpec{Cidr: "10.9.0.0/24"}}
	declaring.Networks = []Resource[*blixardv1.CreateNetworkRequest]{{Create: create}}
	wantInNotes(t, notesOfSurvivor(c.plan(declaring, Options{})), "!network create", "--move-tap vm-app=vms", "!start the VMs")

	c.store(shop(app))
	wantInNotes(t, notesOfSurvivor(c.plan(shop(app), Options{})), "start the VMs that you have stopped")
}

func TestNetworksWithOneBridgeNameGetDifferentNames(t *testing.T) {
	onBridge := func(host, tap, subnet string) internalNetwork {
		return internalNetwork{TapNetwork: &blixardv1.TapNetwork{Tap: tap, Link: "br0", Subnet: subnet}, host: host}
	}
	all := []internalNetwork{
		onBridge("rack", "vm-a", "10.1.0.0/24"),
		onBridge("tower", "vm-b", "10.2.0.0/24"),
		onBridge("rack", "vm-c", "10.1.0.0/24"),
		onBridge("attic", "vm-d", "10.3.0.0/24"),
		onBridge("cellar", "vm-e", "10.2.0.0/24"), // the cluster has only one network with a range
	}

	lastSteps := func(flags string) []string { return []string{flags} }
	for i, name := range []string{"br0", "guests", "br0", "guests-2", "guests"} {
		wantInNotes(t, all[i].adviseMove(all, nil, lastSteps), "create "+name+" "+all[i].Subnet, all[i].Tap+"="+name)
	}
}

func TestRehearsalsCanReadTheInternalNetworksOfARecord(t *testing.T) {
	annotations := Record{InternalNetworks: []string{"vm-app", "vm-moved"}}.annotate(nil)
	spec := labelledGuest(nil).Spec
	if got := vmspec.InternalInterfaces(spec, annotations); strings.Join(got, " ") != "vm-app" {
		t.Errorf("with the record: got %q, want vm-app", got)
	}
	if got := vmspec.InternalInterfaces(spec, nil); len(got) > 0 {
		t.Errorf("without a record: got %q", got)
	}
}

func TestAdviceOnScratchVolumesNamesTheService(t *testing.T) {
	p := newFake(t, 3).plan(shop(labelledGuest(nil)), Options{})
	remedy := text.DeclareScratchFirst.With("scratch.img")
	wantInNotes(t, p.Changes()[0].nameScratchOption(remedy), "blixard.vms.app.scratchVolumes", "!NAME")
}

func TestNetworkOfAMovedTapNeedsNoNote(t *testing.T) {
	p := newFake(t, 3).plan(shop(labelledGuest(nil)), Options{})
	p.cluster.Networks = append(p.cluster.Networks, &blixardv1.Network{Name: "inner"})
	c := p.Changes()[0]
	c.Spec.Interfaces = []*blixardv1.Interface{{Kind: &blixardv1.Interface_Network{Network: "inner"}}}
	notes := func() string {
		p.Notes = nil
		p.warnOfSharing(c)
		return strings.Join(p.Notes, "\n")
	}

	wantInNotes(t, notes(), "not part of the project")
	c.Spec.GetFlake().InterfaceChanges = &blixardv1.InterfaceChanges{MovedTaps: []*blixardv1.MovedTap{{Tap: "vm-app", Network: "inner"}}}
	wantInNotes(t, notes(), "!not part of the project")
}

func TestBrokenConfigurationIsNotCalledAHost(t *testing.T) {
	app := labelledGuest(nil)
	app.Hosts = []*blixardv1.MicrovmHost{{Vm: "app", Name: "other-guest", Error: "an input is missing"}}

	notes := strings.Join(HostNotes(app, nil), "\n")
	wantInNotes(t, notes, "other-guest can't be evaluated", "an input is missing", "!host other-guest")
}
