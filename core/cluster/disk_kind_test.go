package cluster

import (
	"testing"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func (s *scene) wantEphemeral(vm string, want bool) {
	s.t.Helper()
	disks := s.OwnVolumes(s.VM(vm))
	if len(disks) == 0 {
		s.t.Fatalf("%s has no disk", vm)
	}
	for _, disk := range disks {
		wantFields(s.t, disk, fields{"Ephemeral": want})
	}
}

func TestKindOfNewWritableLayer(t *testing.T) {
	const never = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	for name, c := range map[string]struct {
		spec         fields
		imageVolumes []string
		isDeployed   bool
		isEphemeral  bool
	}{
		"by default":                      {},
		"replace":                         {spec: fields{"OnHostLoss": replace}, isEphemeral: true},
		"replace, with an image's volume": {spec: fields{"OnHostLoss": replace}, imageVolumes: []string{"/data"}},
		"--rm":                            {spec: fields{"DeleteAfterEnd": true, "RestartPolicy": never}, isEphemeral: true},
		"deployed":                        {isDeployed: true, isEphemeral: true},
		"deployed, with wait":             {isDeployed: true, spec: fields{"OnHostLoss": wait}},
		"deployed, with copies":           {isDeployed: true, spec: fields{"Copies": 1}},
		"deployed, with a volume":         {isDeployed: true, imageVolumes: []string{"/data"}},
	} {
		t.Run(name, func(t *testing.T) {
			s := containerScene(t, c.imageVolumes...)
			create := createCmd("web", edited(referenceSpec("web"), c.spec))
			if c.isDeployed {
				create.Tags = &logv1.TagChange{Annotations: map[string]string{vmspec.RecordAnnotation: "{}"}}
			}

			s.accept(create)
			s.wantEphemeral("web", c.isEphemeral)
		})
	}
}

func TestPersistentDiskRefusesReplace(t *testing.T) {
	s := webScene(t, withDisks(replace, "data"))
	s.wantEphemeral("web", true)

	s.accept(updateCmd("web", withDisks(wait, "data")))
	s.wantEphemeral("web", false)

	s.refuse(updateCmd("web", withDisks(replace, "data")), codePrecondition, text.DiskIsPersistent, "web", "data")
	s.refuse(updateCmd("web", withDisks(replace, "data", "more")), codePrecondition, text.DiskIsPersistent, "web", "data")
}

// Seed 2010891: after this update, a VM that had lost no host got an empty disk.
func TestDiskStaysPersistentWithOneCopy(t *testing.T) {
	s := copiesScene(t, func(spec *blixardv1.VMSpec) { spec.Volumes = nil })
	update := &logv1.UpdateVMOp{Name: "db", Merge: true, Spec: &blixardv1.VMSpec{Copies: 1, OnHostLoss: replace}}
	s.refuse(update, codePrecondition, text.DiskIsPersistent, "db", "root")
}

func TestRollbackDropsReplaceForPersistentDisk(t *testing.T) {
	const unset = blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED
	s := webScene(t, withDisks(replace, "data"))
	s.accept(updateCmd("web", withDisks(unset, "data", "more")))

	s.accept(&logv1.RollbackVMOp{Name: "web"})
	s.wantVM("web", fields{"Spec.OnHostLoss": unset, "WrittenSpec.OnHostLoss": unset})
	s.wantEphemeral("web", false)
}

func TestRestoreInPlaceKeepsDisksPersistent(t *testing.T) {
	s := stagingScene(t)
	spec := statefulSpec(fields{"OnHostLoss": replace})

	s.accept(s.inSession(s.populateAll("ant", &logv1.VM{Name: "db", Spec: spec, WrittenSpec: spec})))
	s.wantVM("db", fields{"Spec.OnHostLoss": blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED})
	s.wantEphemeral("db", false)
}

func TestRestoredEphemeralDiskIsAwaitedOnlyOnce(t *testing.T) {
	s := stagingScene(t)
	spec := statefulSpec(fields{"OnHostLoss": replace})
	s.accept(s.inSession(s.populateAll("ant", &logv1.VM{Name: "cache", Spec: spec, WrittenSpec: spec})))

	s.fence("ant", epochFenced)
	s.accept(&logv1.PowerOp{Name: "cache", Run: true})
	s.wantHost("cache", "")

	s.apply(s.bootOf("ant", "boot-ant"))
	s.wantHost("cache", "ant")

	s.fence("ant", epochFenced)
	s.wantHost("cache", "bee")
	s.wantEphemeral("cache", true)
}

func TestLeaderDetectsDiskThatBecomesEphemeral(t *testing.T) {
	s := webScene(t, withDisks(replace, "data"))
	before := edited(clone(s.diskOf("web", "data")), fields{"Ephemeral": false})
	wantEqual(t, s.diskKindViolation(before), "the persistent disk "+before.Name+" would become ephemeral")
}
