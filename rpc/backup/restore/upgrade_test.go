package restore

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
)

// newShopScene returns a scene with the images app:1 and app:2, and the project's volume shop_data.
func newShopScene(t *testing.T) *scene {
	s := newScene(t)
	s.do(`set_kernel { kernel { version: "6.1" KERNEL initrd { digest: %q size_bytes: 9 } } }`, kernelDigest)
	for _, version := range []string{"1", "2"} {
		digest := strings.Repeat(version, 64)
		s.do(`announce_artifact { digest: %q size: 9 node_id: %d }`, digest, cluster.FirstID)
		s.do(`add_container { digest: %q container { references: "app:%s" command: "/app" } }`, digest, version)
	}
	s.do(`project: "shop" tags { annotations { key: %q value: "{}" } } create_volume { name: "shop_data" spec { size_mib: 8 } }`, vmspec.RecordAnnotation)
	return s
}

// deploy replaces the VMs of the project with running ones.
func (s *scene) deploy(specs map[string]string) {
	s.t.Helper()
	for _, name := range []string{"shop-db", "shop-web", "shop-pod", "shop-postgres", "shop-cache"} {
		if s.state.VM(name) != nil {
			s.do(`delete_vm { name: %q }`, name)
		}
		if spec := specs[name]; spec != "" {
			s.addVM(name, spec)
		}
	}
}

func TestProjectIsRestoredAfterAnUpgrade(t *testing.T) {
	const (
		data = `volumes { volume: "shop_data" disk: "data" mount_point: "/data" } `
		port = `interfaces { ports { host_port: 80 guest_port: 80 } } `
	)
	app := func(version int) string {
		return fmt.Sprintf(`image { reference: "app:%d" size_bytes: 0x1000000 } `, version)
	}
	withFile := func(digit string) string {
		return fmt.Sprintf(`image { reference: "app:1" size_bytes: 0x1000000 files { source { digest: %q size_bytes: 9 } mount_point: "/etc/app" } } `,
			strings.Repeat(digit, 64))
	}
	type vms = map[string]string
	separate := vms{"shop-db": app(1) + data + `service: "shop/db"`, "shop-web": app(1) + port + `service: "shop/web"`}
	pod := vms{"shop-pod": `pod { containers { name: "db" service: "shop/db" ` + app(2) + data + `}
		containers { name: "web" service: "shop/web" ` + app(2) + port + `} }`}

	for name, c := range map[string]struct {
		before, after    vms
		deleted, retired []string
		// first are those of deleted that are gone before the data are put in place.
		first []string
	}{
		"down, and up with another image": {before: separate, after: vms{"shop-db": app(2) + data, "shop-web": app(2) + port}},
		"a mounted file has changed":      {before: vms{"shop-db": withFile("1")}, after: vms{"shop-db": withFile("2")}},
		"a service is added":              {before: vms{"shop-db": app(1) + data}, after: vms{"shop-db": app(1) + data, "shop-cache": app(1)}},
		"a service is removed":            {before: separate, after: vms{"shop-db": app(1) + data}},
		"a service with a volume is renamed": {
			before: vms{"shop-db": app(1) + data}, after: vms{"shop-postgres": app(2) + data}, deleted: []string{"shop-postgres"},
		},
		"a service with a port is renamed": {
			before: vms{"shop-web": app(1) + port}, after: vms{"shop-cache": app(2) + port}, deleted: []string{"shop-cache"},
		},
		"a VM with its own disk is renamed": {
			before: vms{"shop-web": withDisk + port}, after: vms{"shop-cache": withDisk + port}, retired: []string{"shop-cache"},
		},
		"the services join a pod":  {before: separate, after: pod, deleted: []string{"shop-pod"}},
		"the services leave a pod": {before: pod, after: separate, deleted: []string{"shop-db", "shop-web"}},
		"a volume goes to another service": {
			before: separate, after: vms{"shop-db": app(1), "shop-web": app(1) + data}, deleted: []string{"shop-web"}, first: []string{"shop-web"},
		},
		"a service has another kind of source": {
			before: vms{"shop-db": withDisk}, after: vms{"shop-db": app(1)}, deleted: []string{"shop-db"}, first: []string{"shop-db"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newShopScene(t)
			s.deploy(c.before)
			for vm := range c.before {
				s.backUp(vm)
			}
			s.deploy(c.after)
			for vm := range c.after {
				s.do(`power { name: %q run: true }`, vm)
			}

			p, err := s.tryPlan(`name: "shop"`)
			if err != nil {
				t.Fatal(err)
			}
			if len(p.vms) != len(c.before) || strings.Contains(strings.Join(p.notes, " "), "will not start") {
				t.Errorf("the plan is %v", p.public())
			}
			if !slices.Equal(namesOfVMs(p.deleted), c.deleted) || !slices.Equal(namesOfVMs(p.retired), c.retired) {
				t.Errorf("the plan deletes %q, and stops %q", namesOfVMs(p.deleted), namesOfVMs(p.retired))
			}

			first, err := p.toDeleteFirst(s.stateBeforeReplacement(p))
			if err != nil || !slices.Equal(namesOfVMs(first), c.first) {
				t.Errorf("the restore begins by deleting %q, with the error %v", namesOfVMs(first), err)
			}
		})
	}
}

// stateBeforeReplacement returns the state in which a restore has read its data, and has stopped its VMs.
func (s *scene) stateBeforeReplacement(p *plan) *cluster.State {
	s.t.Helper()
	fork := s.state.Fork()
	to, err := targetOfFork(fork)
	if err != nil {
		s.t.Fatal(err)
	}
	if err := p.stageAll(to); err != nil {
		s.t.Fatal(err)
	}

	p.req.Session = to.session
	fork.AssumeDisplaced(p.vmsToStop(fork), nil)
	fork.AssumeReadyFor(p.operations()[0], to.session)
	return fork
}

func TestNoVMIsDeletedForARestoreThatHasBecomeOutdated(t *testing.T) {
	s := newShopScene(t)
	const data = `volumes { volume: "shop_data" disk: "data" mount_point: "/data" }`
	const app = `image { reference: "app:1" size_bytes: 0x1000000 } `
	s.deploy(map[string]string{"shop-db": app + data, "shop-web": app})
	s.backUp("shop-db")
	s.backUp("shop-web")
	s.deploy(map[string]string{"shop-db": app, "shop-web": app + data})
	p := s.wantPlan(`name: "shop"`, "shop-db@1", "shop-web@2", "shop_data@1")

	s.do(`delete_vm { name: "shop-db" }`)
	s.addVM("shop-db", app)
	if _, err := p.toDeleteFirst(s.stateBeforeReplacement(p)); err == nil {
		t.Error("shop-web is deleted, although shop-db is no longer the VM of the plan")
	}
}

func TestVMThatWasCreatedAgainGetsTheBackupWithItsVolumes(t *testing.T) {
	s := newShopScene(t)
	specs := map[string]string{
		"shop-db":  `image { reference: "app:1" size_bytes: 0x1000000 } volumes { volume: "shop_data" disk: "data" mount_point: "/data" }`,
		"shop-web": `image { reference: "app:1" size_bytes: 0x1000000 }`,
	}
	s.deploy(specs)
	s.backUp("shop-db")
	s.deploy(specs)
	newest := s.backUp("shop-web")

	newest.ProjectVolumes = map[string]string{"shop_data": s.state.Volume("shop_data").Uid}
	s.wantPlan(`name: "shop"`, "shop-db@1", "shop-web@2", "shop_data@1")

	newest.ProjectVolumes["shop_data"] = "a later volume"
	s.wantPlan(`name: "shop"`, "shop-web@2")
}

func TestVMsThatShareAVolumeAreNoRivals(t *testing.T) {
	const withData = `image { reference: "app:1" size_bytes: 0x1000000 } volumes { volume: "shop_data" disk: "data" mount_point: "/data" }`

	t.Run("both had it at the backup", func(t *testing.T) {
		s := newShopScene(t)
		s.deploy(map[string]string{"shop-db": withData, "shop-web": withData})
		s.backUp("shop-db")
		s.backUp("shop-web")
		s.wantNoRivals()
	})

	t.Run("a later one-off command has it", func(t *testing.T) {
		s := newShopScene(t)
		s.deploy(map[string]string{"shop-db": withData})
		s.backUp("shop-db")
		s.do(`project: "shop" tags { annotations { key: %q value: %q } } create_vm { name: "shop-run" stopped: true spec { %s } }`,
			vmspec.RecordAnnotation, `{"oneOff":true}`, withData)
		s.wantNoRivals()
	})
}

func (s *scene) wantNoRivals() {
	s.t.Helper()
	p, err := s.tryPlan(`name: "shop"`)
	if err != nil {
		s.t.Fatal(err)
	}
	if len(p.deleted)+len(p.retired) > 0 {
		s.t.Errorf("the plan deletes %q, and stops %q", namesOfVMs(p.deleted), namesOfVMs(p.retired))
	}
}
