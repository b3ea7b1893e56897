package rollout

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const (
	plainImage   = `image {reference: "a:1"} `
	readsShare   = plainImage + `shares {source: "/srv" read_only: true}`
	writesShare  = plainImage + `shares {source: "/srv"}`
	plainProcess = `process {argv: "/bin/a"} `
	plainFlake   = `flake {store_path: "a"}`
)

// projectWith returns a project whose service web has a spec in the text format of protobuf.
func projectWith(t *testing.T, text string) *Project {
	t.Helper()
	spec := &blixardv1.VMSpec{}
	if err := prototext.Unmarshal([]byte(text), spec); err != nil {
		t.Fatal(err)
	}
	return &Project{Name: "shop", Services: []*Service{{Name: "web", Spec: spec}}}
}

// wantWarning checks that a plan has only a warning with some words, or none if these are empty.
func wantWarning(t *testing.T, p *Plan, words string) {
	t.Helper()
	if words == "" && len(p.Warnings) == 0 {
		return
	}
	if words == "" || len(p.Warnings) != 1 || !strings.Contains(p.Warnings[0], words) {
		t.Errorf("got the warnings %q, want %q", p.Warnings, words)
	}
}

func TestPlanWarnsOfNewAccessToTheHost(t *testing.T) {
	for name, test := range map[string]struct{ before, after, want string }{
		"an image":                   {after: plainImage},
		"a process":                  {after: plainProcess, want: `web runs "/bin/a" on its host`},
		"the same process":           {before: plainProcess, after: plainProcess + "vcpus: 2"},
		"another program":            {before: plainProcess, after: `process {argv: "/bin/b"}`, want: "/bin/b"},
		"a variable of a process":    {before: plainProcess, after: `process {argv: "/bin/a" env {key: "LD_PRELOAD" value: "b"}}`, want: "/bin/a"},
		"a share":                    {before: plainImage, after: readsShare, want: "can read /srv"},
		"a share becomes writable":   {before: readsShare, after: writesShare, want: "can write /srv"},
		"a share gets root's rights": {before: writesShare, after: plainImage + `shares {source: "/srv" user: "0"}`, want: "can write /srv"},
		"the same share":             {before: writesShare, after: writesShare + " vcpus: 2"},
		"a removed share":            {before: writesShare, after: plainImage},
		"a share in a written pod":   {after: `pod {containers {name: "a" ` + writesShare + `}}`, want: "can write /srv"},
		"a device":                   {after: plainImage + `devices {kind: "gpu"}`, want: "gpu"},
		"a check of another machine": {after: plainImage + `health {http {host: "192.0.2.1" port: 80}}`, want: "192.0.2.1"},
		"NixOS modules":              {after: `nixos {}`, want: "commands"},
		"a disk of the host":         {before: `nixos {}`, after: `nixos {disks {path: "/dev/sda"}}`, want: "can write /dev/sda"},
		"a disk of the VM":           {before: `nixos {}`, after: `nixos {disks {path: "db.img"}}`, want: "commands"},
		"a tap":                      {before: `nixos {}`, after: `nixos {} interfaces {tap {bridge: "br0"}}`, want: "br0"},
		"QEMU's NAT":                 {before: `nixos {}`, after: `nixos {} interfaces {user {}}`, want: "loopback"},
		"a flake":                    {after: plainFlake, want: "commands"},
		"an update of a flake":       {before: plainFlake, after: `flake {store_path: "b"}`, want: "commands"},
		"the same system":            {before: plainFlake, after: plainFlake + " vcpus: 2"},
		"a path in a flake":          {before: plainFlake, after: `flake {config {mounts {source: "/srv"}}}`, want: "/srv"},
		"a device in a flake":        {before: plainFlake, after: `flake {config {pci_devices: "0000:01:00.0"}}`, want: "0000:01:00.0"},
		"a macvtap in a flake":       {before: plainFlake, after: `flake {config {host_links: "eth0"}}`, want: "eth0"},
	} {
		t.Run(name, func(t *testing.T) {
			c := newFake(t, 1)
			if test.before != "" {
				first := c.planOf(projectWith(t, test.before))
				c.apply(first.Request(first.Changes()[0]))
			}

			// Another system has a warning of its own, before those of its paths and devices.
			plan := c.planOf(projectWith(t, test.after))
			if len(plan.Warnings) == 2 && strings.Contains(plan.Warnings[0], "commands") {
				plan.Warnings = plan.Warnings[1:]
			}
			wantWarning(t, plan, test.want)
		})
	}
}

func TestOneOffCommandWarnsOfAShareThatItsServiceLacks(t *testing.T) {
	oneOff := &Project{Name: "shop", Skipped: []string{"web"}, OneOff: projectWith(t, writesShare).Services[0]}
	c := newFake(t, 1)
	wantWarning(t, c.planOf(oneOff), "can write /srv")

	c.deploy(projectWith(t, writesShare))
	wantWarning(t, c.planOf(oneOff), "")
}

func TestRollbackWarnsOfAShareThatReturns(t *testing.T) {
	c := newFake(t, 1)
	c.deploy(projectWith(t, writesShare))
	c.Generations = map[string][]*blixardv1.VMGeneration{"web": {{Generation: 1, Spec: c.VMs[0].Spec}}}
	c.deploy(projectWith(t, plainImage))
	wantWarning(t, c.plan(&Project{Name: "shop"}, Options{Rollback: true}), "can write /srv")
}

func TestPlanWarnsOfANetworkThatReachesTheHosts(t *testing.T) {
	for want, spec := range map[string]*blixardv1.NetworkSpec{
		"the bridge br0": {Bridge: "br0"},
		"ports 22 to 25": {HostPorts: []*blixardv1.PortRange{{Port: 22, Count: 4}}},
	} {
		network := Resource[*blixardv1.CreateNetworkRequest]{Create: &blixardv1.CreateNetworkRequest{Name: "lan", Spec: spec}}
		project := &Project{Name: "shop"}
		project.Networks = append(project.Networks, network)
		wantWarning(t, newFake(t, 1).planOf(project), want)
	}
}

func TestPlanWarnsOnceOfJoiningANetworkThatReachesTheHosts(t *testing.T) {
	c := newFake(t, 1)
	c.Networks = append(c.Networks, &blixardv1.Network{Name: "lan", Spec: &blixardv1.NetworkSpec{Bridge: "br0"}})
	const joins = plainImage + `interfaces {network: "lan"}`
	wantWarning(t, c.planOf(projectWith(t, joins)), "the bridge br0")

	c.deploy(projectWith(t, joins))
	wantWarning(t, c.planOf(projectWith(t, joins+" vcpus: 2")), "")
}

func TestDownFromAnotherMachineWarnsOfALiveShare(t *testing.T) {
	c := newFake(t, 1)
	c.deploy(projectWith(t, plainImage+`shares {source: "/srv/shop/data" user: "0"}`))
	c.VMs[0].Status.Node = "n1"

	wantWarning(t, c.plan(&Project{Name: "shop"}, Options{Down: true, Owner: Owner{User: "local/n1/0"}}), "")
	wantWarning(t, c.plan(&Project{Name: "shop"}, Options{Down: true, Owner: Owner{User: "ada"}}), "/srv/shop/data on n1")
}
