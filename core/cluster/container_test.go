package cluster

import (
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// defaultSettingsScene returns one node with the default settings, which overcommit writable layers.
func defaultSettingsScene(t *testing.T) *scene {
	s := emptyScene(t)
	s.apply(&logv1.InitOp{
		ClusterId: "c", Generation: 1, Settings: record.DefaultSettings(),
		Node: &logv1.AddNodeOp{Name: "ant", Address: "a:1", Server: true, Host: true, MaxClusterVersion: MaxClusterVersion},
	})
	return s
}

func (s *scene) addKernel() {
	s.accept(&logv1.SetKernelOp{Kernel: &logv1.GuestKernel{
		Version: "6.1", Kernel: s.addFile("a"), Initrd: s.addFile("b")}})
}

func TestContainerImageIsLookedUpOnce(t *testing.T) {
	s := containerScene(t)
	s.accept(createCmd("app", referenceSpec("web")))
	s.addImage("2", &logv1.ContainerConfig{References: []string{"web:latest"}, Command: []string{"/web"}})
	wantFields(t, s.Artifact(fileNamed("1").Digest), fields{"Container.References": nil})

	s.accept(&logv1.UpdateVMOp{Name: "app", Merge: true, Spec: &blixardv1.VMSpec{Vcpus: 2}})
	s.wantVM("app", fields{"Spec.Vcpus": 2, "Spec.GetBoot.Disks.0.Source": fileNamed("1")})

	s.accept(createCmd("next", referenceSpec("web")))
	s.wantVM("next", fields{"Spec.GetBoot.Disks.0.Source": fileNamed("2")})
}

func TestContainerNeedsAGuestKernel(t *testing.T) {
	s := defaultSettingsScene(t)
	s.addImage("1", &logv1.ContainerConfig{References: []string{"web:latest"}, Command: []string{"/web"}})
	wantErrorReason(t, s.ignore(createCmd("app", referenceSpec("web"))).GetError(), "GuestKernelMissing")
}

func TestSpecOverridesTheCommandAndEnvironmentOfItsImage(t *testing.T) {
	s := containerScene(t)
	s.addImage("2", &logv1.ContainerConfig{
		References: []string{"db:latest"}, Entrypoint: []string{"/entry"}, Command: []string{"serve"},
		Env: map[string]string{"A": "image", "B": "image"}, User: "www",
	})

	image := &blixardv1.ContainerImage{Reference: "docker.io/library/db", Args: []string{"-v"}, Env: map[string]string{"B": "spec"}}
	program := s.accept(createContainerCmd("db", image)).GetVm().Spec.GetBoot().Program
	wantValues(t, program.Argv, "/entry", "-v")
	wantFields(t, program, fields{"Env": map[string]string{"A": "image", "B": "spec"}, "User": "www"})
}

func TestContainerBootsItsImageBelowAWritableLayer(t *testing.T) {
	s := containerScene(t)
	vm := s.accept(createCmd("app", referenceSpec("web"))).GetVm()

	disks := vm.Spec.GetBoot().Disks
	if len(disks) != 2 {
		t.Fatalf("got the disks %v, want the image and a writable layer", disks)
	}
	wantFields(t, disks[0], fields{"Source": fileNamed("1"), "ReadOnly": true, "SizeMiB": 3})
	wantFields(t, disks[1], fields{"ReadOnly": false, "SizeMiB": 20480})
	wantFields(t, vm, fields{"WrittenSpec.GetImage.Reference": "web"})
}

func TestContainerWaitsForItsHostByDefault(t *testing.T) {
	vm := containerScene(t).accept(createCmd("app", referenceSpec("web"))).GetVm()
	wantRule(t, "the VM waits for the host of its writable layer", vmspec.WaitsForHost(vm.Spec), true)
}

func TestImageInUseIsNotDeleted(t *testing.T) {
	s := defaultSettingsScene(t)
	s.addKernel()
	root := s.addFile("1")
	s.request(&logv1.AddContainerOp{Digest: root.Digest, Container: &logv1.ContainerConfig{References: []string{"web:1", "web:latest"}, Command: []string{"/web"}}})
	s.accept(createContainerCmd("a", &blixardv1.ContainerImage{Reference: "web"}))
	if r := s.request(&logv1.DeleteImageOp{Name: "web"}); r.GetError() != nil || s.Image("web") != nil || s.Image("web:1") == nil {
		t.Errorf("one of two names was not removed: %v", r)
	}
	if r := s.request(&logv1.DeleteImageOp{Name: "web:1"}); r.GetError().GetReason() != "ImageInUse" || r.GetError().GetArgs()[1] != "a" {
		t.Errorf("an image in use: %v", r)
	}
	s.accept(&logv1.DeleteVMOp{Name: "a"})
	if r := s.request(&logv1.DeleteImageOp{Name: "web:1"}); r.GetError() != nil || s.Artifact(root.Digest) != nil {
		t.Errorf("an unused image: %v", r)
	}
	if r := s.request(&logv1.DeleteImageOp{Name: "sha256:" + strings.Repeat("a", 64)}); r.GetError().GetReason() != "ImageNeeded" {
		t.Errorf("the kernel: %v", r)
	}
}

func TestWritableLayersAreOvercommitted(t *testing.T) {
	s := defaultSettingsScene(t)
	s.addKernel()
	s.request(&logv1.AddContainerOp{Digest: s.addFile("1").Digest, Container: &logv1.ContainerConfig{References: []string{"web:latest"}, Command: []string{"/web"}}})
	vm := s.request(createContainerCmd("a", &blixardv1.ContainerImage{Reference: "web", SizeBytes: 1000 << 20})).GetVm()
	if got := s.vmNeed(vm).DiskMiB; got != 3+100 {
		t.Errorf("the VM needs %d MiB on its host, want its image and a tenth of its writable layer", got)
	}
}

func TestKernelsAreKeptWhileTheyAreListed(t *testing.T) {
	s := defaultSettingsScene(t)
	s.addKernel()
	for _, n := range []string{"6.2", "6.3", "6.4", "6.5"} {
		s.accept(&logv1.SetKernelOp{Kernel: &logv1.GuestKernel{
			Version: n, Kernel: s.addFile(n[2:]), Initrd: s.addFile("b")}})
	}
	set := func(version string) *logv1.Response {
		return s.apply(&logv1.SetKernelOp{Kernel: &logv1.GuestKernel{Version: version}})
	}
	if r := set("6.1"); r.GetError().GetReason() != "GuestKernelNotFound" || s.Artifact(strings.Repeat("a", 64)).References != 0 {
		t.Errorf("the oldest kernel is still there: %v", r)
	}
	set("6.3")
	var order []string
	for _, k := range s.Kernels() {
		order = append(order, k.Version)
	}
	if !slices.Equal(order, []string{"6.3", "6.5", "6.4", "6.2"}) || s.Artifact(strings.Repeat("b", 64)).References != 4 {
		t.Errorf("the kernels are %v", order)
	}
}

func TestNewVMsGetNewestKernelUnlessOneIsPinned(t *testing.T) {
	s := defaultSettingsScene(t)
	file := s.addFile("a")
	for i, step := range []struct{ store, pin, want string }{
		{store: "6.9", want: "6.9"}, {store: "6.1", want: "6.9"}, {store: "6.12", want: "6.12"},
		{pin: "6.12", want: "6.12"}, {store: "6.12", want: "6.12"}, {store: "7.0", want: "6.12"}, {want: "7.0"},
	} {
		k := &logv1.GuestKernel{Version: step.pin}
		if step.store != "" {
			k = &logv1.GuestKernel{Version: step.store, Kernel: file, Initrd: file}
		}
		s.accept(&logv1.SetKernelOp{Kernel: k})
		if got := s.Kernels()[0].Version; got != step.want {
			t.Errorf("step %d: new VMs get %s, want %s", i, got, step.want)
		}
	}
}

func TestVolumePathsOfImageBecomeVolumes(t *testing.T) {
	for _, temporary := range []bool{false, true} {
		s := defaultSettingsScene(t)
		s.addKernel()
		s.request(&logv1.AddContainerOp{Digest: s.addFile("1").Digest, Container: &logv1.ContainerConfig{References: []string{"db:latest"}, Command: []string{"/db"}, Volumes: []string{"/data", "/data/", "/log", "/own", "/sys/fs/cgroup"}}})
		s.accept(&logv1.CreateVolumeOp{Name: "own", Spec: &logv1.VolumeSpec{SizeMib: 1}})
		wantVolumes := func(when string, want int) {
			t.Helper()
			if got := countExceptPlainDisks(listOf(s.Volumes)); got != want || s.Volume("own") == nil {
				t.Errorf("delete_after_end %t, %s: %d volumes, want %d", temporary, when, got, want)
			}
		}
		spec := &blixardv1.VMSpec{
			Source:  &blixardv1.VMSpec_Image{Image: &blixardv1.ContainerImage{Reference: "db"}},
			Volumes: []*blixardv1.VolumeMount{{Volume: "own", MountPoint: "/own"}}, DeleteAfterEnd: temporary,
		}
		s.accept(&logv1.CreateVMOp{Name: "db", Spec: spec, ValidateOnly: true})
		wantVolumes("after a validation", 1)
		s.accept(&logv1.CreateVMOp{Name: "db", Spec: spec})
		vm := s.accept(&logv1.UpdateVMOp{Name: "db", Merge: true, Spec: &blixardv1.VMSpec{Vcpus: 2}}).GetVm()
		var paths []string
		for _, m := range vm.Spec.Volumes {
			paths = append(paths, m.MountPoint)
		}
		if !slices.Equal(paths, []string{"/own", "/data", "/log"}) || len(vm.Volumes) != 4 || len(vm.WrittenSpec.Volumes) != 1 {
			t.Errorf("the VM is %v", vm)
		}
		wantVolumes("after an update", 3)
		s.accept(&logv1.DeleteVMOp{Name: "db"})
		wantVolumes("after the deletion", map[bool]int{false: 3, true: 1}[temporary])
	}
}

// containerScene returns a scene with the kernel 6.1, and the image web:latest in the file 1.
func containerScene(t *testing.T, volumePaths ...string) *scene {
	s := equippedScene(t)
	s.accept(settingsOp(fields{"DiskOvercommitMilli": 10_000}))
	s.accept(&logv1.SetKernelOp{Kernel: &logv1.GuestKernel{Version: "6.1", Kernel: s.addFile("b"), Initrd: s.addFile("c")}})
	s.addImage("1", &logv1.ContainerConfig{References: []string{"web:latest"}, Command: []string{"/web"}, Volumes: volumePaths})
	return s
}

func (s *scene) addImage(digit string, config *logv1.ContainerConfig) *logv1.ArtifactRecord {
	s.t.Helper()
	return s.accept(&logv1.AddContainerOp{Digest: s.addFile(digit).Digest, Container: config}).GetArtifact()
}

func containerSpec(c *blixardv1.ContainerImage) *blixardv1.VMSpec {
	return &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Image{Image: c}, Interfaces: noInterfaces()}
}

// createContainerCmd creates a VM from a container image, in the default network.
func createContainerCmd(name string, c *blixardv1.ContainerImage) *logv1.Command {
	return createCmd(name, edited(containerSpec(c), fields{"Interfaces": nil}))
}

func referenceSpec(reference string) *blixardv1.VMSpec {
	return containerSpec(&blixardv1.ContainerImage{Reference: reference})
}

func TestUpdateKeepsImageAndKernelOfAContainer(t *testing.T) {
	s := containerScene(t)
	s.addImage("2", &logv1.ContainerConfig{References: []string{"base:latest"}})
	s.refuseField(createCmd("app", referenceSpec("none")), codePrecondition, "spec.image.reference", text.ContainerMissing, "none")
	s.refuseField(createCmd("app", referenceSpec("base")), codePrecondition, "spec.image.args", text.ContainerHasNoCommand, "base")
	image := s.runVM("app", referenceSpec("web")).Spec.GetBoot()
	wantFields(t, image, fields{"Kernel": fileNamed("b"), "Initrd": fileNamed("c"), "Disks.0.Source": fileNamed("1")})
	s.accept(&logv1.SetKernelOp{Kernel: &logv1.GuestKernel{Version: "6.2", Kernel: s.addFile("d"), Initrd: s.addFile("e")}})
	s.refuseField(updateCmd("app", referenceSpec("none")), codePrecondition, "spec.image.reference", text.ContainerMissing, "none")
	wantProto(t, s.accept(updateCmd("app", referenceSpec("web:latest"))).GetVm().Spec.GetBoot(), image)
	wantProto(t, s.runVM("next", referenceSpec("web")).Spec.GetBoot().Kernel, fileNamed("d"))
}

func TestPlainSpecCannotReplaceKernelOfAContainer(t *testing.T) {
	s := containerScene(t)
	s.accept(&logv1.SetKernelOp{Kernel: &logv1.GuestKernel{Version: "6.2", Kernel: s.addFile("d"), Initrd: s.addFile("e"), Modules: s.addFile("f")}})
	plain := clone(s.runVM("app", referenceSpec("web")).Spec)
	plain.GetBoot().Kernel = fileNamed("b")
	s.refuseField(updateCmd("app", plain), codeInvalid, "spec", text.KindChanged)

	s.runVM("plain", plain)
	other := clone(plain)
	other.GetBoot().Initrd = fileNamed("c")
	s.refuseField(updateCmd("plain", other), codeInvalid, "spec.boot.kernel", text.KernelChanged)
	bare := clone(plain)
	bare.GetBoot().Disks = slices.DeleteFunc(bare.GetBoot().Disks, func(d *blixardv1.Disk) bool { return d.Name == bootspec.ModulesDisk })
	s.runVM("bare", bare)
	s.refuseField(updateCmd("plain", bare), codeInvalid, "spec.boot.kernel", text.KernelChanged)
	s.refuseField(updateCmd("bare", plain), codeInvalid, "spec.boot.kernel", text.KernelChanged)
	wantProto(t, s.accept(updateCmd("plain", referenceSpec("web"))).GetVm().Spec.GetBoot().Kernel, fileNamed("b"))
}

func TestPlainSpecIsUpgradedOnceItsKernelIsOneOfTheCluster(t *testing.T) {
	s := containerScene(t)
	plain := clone(s.runVM("app", referenceSpec("web")).Spec)
	plain.GetBoot().Kernel = s.addFile("d")
	s.runVM("plain", plain)
	kernelAfterRestart := func() *blixardv1.ImageRef {
		return s.accept(&logv1.PowerOp{Name: "plain", Run: true, Restart: true}).GetVm().Spec.GetBoot().Kernel
	}
	wantProto(t, kernelAfterRestart(), fileNamed("d"))

	own := bootspec.KernelOf(plain.GetBoot())
	own.Version = "6.2"
	s.accept(&logv1.SetKernelOp{Kernel: own})
	s.accept(&logv1.SetKernelOp{Kernel: &logv1.GuestKernel{Version: "6.3", Kernel: s.addFile("e"), Initrd: s.addFile("f")}})
	wantProto(t, kernelAfterRestart(), fileNamed("e"))
	s.refuseField(updateCmd("plain", plain), codeInvalid, "spec.boot.kernel", text.KernelChanged)
}

func TestReferenceCannotLookLikeADigest(t *testing.T) {
	s := containerScene(t)
	op := &logv1.AddContainerOp{Digest: fileNamed("1").Digest, Container: &logv1.ContainerConfig{References: []string{"sha256:x"}}}
	s.refuseField(op, codeInvalid, "container.references[0]", text.ReferenceInvalid, "sha256:x")
}

func TestFileWithTheSameNameDoesNotHideAContainerImage(t *testing.T) {
	for _, digit := range []string{"0", "2"} { // before and after the digest of the container image
		s := containerScene(t)
		file := s.accept(&logv1.TagImageOp{Digest: s.addFile(digit).Digest, Name: "web"}).GetArtifact()
		wantProto(t, s.Image("web"), file)
		wantProto(t, bootspec.RootOf(s.runVM("app", referenceSpec("web")).Spec.GetBoot()).Source, fileNamed("1"))
	}
}

func TestReferencesAccumulateAndMoveBetweenImages(t *testing.T) {
	s := equippedScene(t)
	digest := fileNamed("1").Digest
	named := func(references ...string) *logv1.ContainerConfig {
		return &logv1.ContainerConfig{References: references, User: "www"}
	}
	s.refuseField(&logv1.AddContainerOp{Digest: digest}, codeInvalid, "container", text.ContainerEmpty)
	wantEqual(t, s.ignore(&logv1.AddContainerOp{Digest: digest, Container: named("a b")}).Error.GetCode(), codeInvalid)
	s.refuse(&logv1.AddContainerOp{Digest: digest, Container: named()}, codeNotFound, text.DigestUnknown)
	s.addImage("1", named("web:1", "web:2"))
	wantProto(t, s.addImage("1", named("web:2", "web:3")).Container, named("web:1", "web:2", "web:3"))
	wantAccepted(t, s.ignore(&logv1.AddContainerOp{Digest: digest, Container: named("web:2")}))
	s.accept(&logv1.TagImageOp{Digest: digest, Name: "mine"})
	s.addImage("2", named("web:2"))
	wantFields(t, s.Artifact(digest), fields{"Name": "mine", "Container": named("web:1", "web:3")})
}

func TestImageIsDeletedWithItsLastNameOrByDigest(t *testing.T) {
	digest := fileNamed("1").Digest
	for _, names := range [][]string{{"mine", "web"}, {"web", "mine"}, {"sha256:" + digest}} {
		s := containerScene(t)
		image := s.accept(&logv1.TagImageOp{Digest: digest, Name: "mine"}).GetArtifact()
		if len(names) > 1 {
			image = s.accept(&logv1.DeleteImageOp{Name: names[0]}).GetArtifact()
			s.refuse(&logv1.DeleteImageOp{Name: names[0]}, codeNotFound, text.ImageNotFound, names[0])
		}
		last := names[len(names)-1]
		wantProto(t, s.accept(&logv1.DeleteImageOp{Name: last}).GetArtifact(), image)
		s.wantRemoved(logv1.Kind_KIND_IMAGE, image.Name, digest)
		s.wantEvents(event{"ImageDeleted", "", "", text.ImageDeleted.With(last)})
	}
}

func TestImageUsersIncludeEarlierSpecs(t *testing.T) {
	s := containerScene(t)
	for _, name := range []string{"a", "b", "c", "d", "e", "f"} {
		s.accept(createCmd(name, imageSpec()))
	}
	next := imageSpec()
	next.GetBoot().Kernel = s.addFile("2")
	s.accept(updateCmd("a", next))
	s.accept(updateCmd("b", snapshotSpec()))
	name := "sha256:" + aKernel.Digest
	s.refuse(&logv1.DeleteImageOp{Name: name}, codePrecondition, text.ImageInUse, name, "a, b, c, d, e")
	wantValues(t, index.First(s.Usage().OfArtifact(aKernel.Digest), 2), "a", "b")
}

func TestKernelsAreOrderedByPinAndVersion(t *testing.T) {
	s := equippedScene(t)
	pin := func(version string) *logv1.SetKernelOp {
		return &logv1.SetKernelOp{Kernel: &logv1.GuestKernel{Version: version}}
	}
	store := func(version string) *logv1.SetKernelOp {
		return &logv1.SetKernelOp{Kernel: &logv1.GuestKernel{Version: version, Kernel: aKernel, Initrd: fileNamed("c")}}
	}
	s.refuse(pin("6.1"), codeNotFound, text.GuestKernelMissing)
	s.refuse(store("6.1"), codePrecondition, text.ArtifactMissing, fileNamed("c").Digest)
	for _, k := range []*logv1.GuestKernel{{Version: "6.1", Kernel: aKernel}, {Version: "6.1", Initrd: aKernel}} {
		wantEqual(t, s.ignore(&logv1.SetKernelOp{Kernel: k}).Error.GetCode(), codeInvalid)
	}
	s.addFile("c")
	for _, step := range []struct {
		op           *logv1.SetKernelOp
		order, event string
	}{
		{store("6.2"), "6.2", "6.2"}, {store("6.1"), "6.2 6.1", ""}, {store("6.1"), "6.2 6.1", ""}, {store("6.3"), "6.3 6.2 6.1", "6.3"},
		{pin("6.2"), "6.2 6.3 6.1", "6.2"}, {store("6.2"), "6.2 6.3 6.1", ""}, {pin("6.1"), "6.1 6.3 6.2", "6.1"}, {pin(""), "6.3 6.2 6.1", "6.3"},
		{store("6.4"), "6.4 6.3 6.2 6.1", "6.4"},
	} {
		first := s.accept(step.op).GetKernel()
		wantProto(t, first, s.Kernels()[0])
		var versions []string
		for _, k := range s.Kernels() {
			versions = append(versions, k.Version)
		}
		wantValues(t, versions, strings.Fields(step.order)...)
		if step.event == "" {
			s.wantEvents()
		} else {
			s.wantEvents(event{"KernelSet", "", "", text.KernelSet.With(step.event)})
		}
	}
	wantProto(t, s.Kernels()[0].CreateTime, s.wallTime())
	s.refuse(pin("5.4"), codeNotFound, text.GuestKernelNotFound, "5.4")
}

func TestImageUpdateKeepsWritableLayersUntilTheNextSuccess(t *testing.T) {
	s := containerScene(t)
	for _, digit := range []string{"2", "3", "4", "5"} {
		s.addImage(digit, &logv1.ContainerConfig{References: []string{"web:" + digit}, Command: []string{"/web"}})
	}
	s.runVM("app", referenceSpec("web"))
	program := func() *blixardv1.Program { return s.VM("app").Spec.GetBoot().Program }
	update := func(reference string, works bool, wantKept ...uint64) uint64 {
		t.Helper()
		s.accept(updateCmd("app", referenceSpec(reference)))
		if p := program(); !slices.Equal(p.KeptWritableLayers, wantKept) || p.WritableLayer <= slices.Max(wantKept) || p.Image != reference {
			t.Fatalf("the program is %v, want the kept writable layers %d", p, wantKept)
		}
		if works {
			s.observe("app")
		}
		return program().WritableLayer
	}
	second := update("web:2", true, 0)
	failed := update("web:3", false, second, 0)
	fourth := update("web:4", true, second, 0, failed)
	fifth := update("web:5", false, fourth, second)
	s.accept(&logv1.RollbackVMOp{Name: "app"})
	if program().WritableLayer != fourth {
		t.Errorf("after a rollback, the program is %v", program())
	}
	s.accept(&logv1.RollbackVMOp{Name: "app", SpecGeneration: 1})
	if program().WritableLayer <= fifth {
		t.Errorf("after a rollback to a deleted writable layer, the program is %v", program())
	}
}

func TestImageUpdateKeepsUnnamedVolumesByPath(t *testing.T) {
	s := containerScene(t)
	for digit, paths := range map[string][]string{"2": {"/data"}, "3": {"/cache", "/data"}} {
		s.addImage(digit, &logv1.ContainerConfig{References: []string{"db:" + digit}, Command: []string{"/db"}, Volumes: paths})
	}
	data := s.runVM("db", referenceSpec("db:2")).Spec.Volumes[0]
	both := s.accept(updateCmd("db", referenceSpec("db:3"))).GetVm().Spec.Volumes
	wantProto(t, both[0], data)
	s.refuseField(updateCmd("db", referenceSpec("db:2")), codePrecondition, "spec.image.volumes", text.UnnamedVolumeUnused, both[1].Volume, "/cache")
	s.accept(&logv1.RollbackVMOp{Name: "db", Restart: true})
	wantProto(t, s.accept(updateCmd("db", referenceSpec("db:3"))).GetVm().Spec.Volumes[1], both[1])
	vm := s.accept(&logv1.UpdateVMOp{Name: "db", Spec: referenceSpec("db:2"), DetachPaths: []string{"/cache"}, Restart: true}).GetVm()
	if len(vm.Spec.Volumes) != 1 || s.Volume(both[1].Volume).IsDeleting() {
		t.Errorf("the volumes are %v", vm.Spec.Volumes)
	}
}
