package vmspec

import (
	"fmt"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	rootDisk          = `disks {name: "root" read_only: true source ` + file + `} `
	writableLayerDisk = `disks {name: "writable-layer" size_bytes: 64MiB} `
	agent             = kernel + "initrd " + file
)

func TestImageReferenceIsCanonical(t *testing.T) {
	for want, names := range map[string][]string{
		"nginx:latest":              {"nginx", "library/nginx", "docker.io/library/nginx", "index.docker.io/nginx"},
		"me/a:latest":               {"docker.io/me/a"},
		"library/a/b:1.29":          {"docker.io/library/a/b:1.29"},
		"localhost:5000/app:latest": {"localhost:5000/app"},
		"a.io/library/app@abc":      nil,
		textOfSize(248) + ":latest": {textOfSize(248)},
	} {
		for _, name := range append(names, want) {
			got, err := ImageReference("f", name)
			wantEqual(t, got, want)
			wantEqual(t, err, nil)
		}
	}
	f := vmForm(t, ".image.reference", "image {reference: %q}")
	f.wantSyntax(text.ReferenceInvalid, `[A-Za-z0-9]([\w./:@-]*[\w.-])?`, 255, "web:1")
	f.wantInvalid(text.ReferenceInvalid, "/", "a/../b", "a//b", "docker.io/", textOfSize(249))
	f.wantValid("sha256:" + digest)
	f.wantError("sha256:abc", text.DigestInvalid, "abc")
}

func TestImageNameIsFileName(t *testing.T) {
	form{t, "name", "%s", ValidateImageName}.wantSyntax(text.ImageNameInvalid, `[A-Za-z0-9][\w.-]*`, 63, "debian.img")
}

func TestContainerConfigHasLimits(t *testing.T) {
	f := newForm(t, "config", func(c *logv1.ContainerConfig) *logv1.Error { return ValidateContainer("config", c) })
	f.atField(".references").wantAtMost(64, `references: "web:#"`)
	f.subForm(".references[1]", `references: ["web:1", %q]`).wantInvalid(text.ReferenceInvalid, "", "a b", "nginx")
	f.wantValid(`manifest_digest: "` + digest + `"`)
	f.subForm(".manifest_digest", "manifest_digest: %q").wantInvalid(text.DigestInvalid, "abc")
	for _, field := range []string{"architecture", "working_dir", "user", "stop_signal"} {
		f.subForm("", field+": %q").wantSyntax(text.WordInvalid, `[^\x00-\x1f\x{FFFD}]*`, 1024, "abc")
	}
	f.atField(".volumes").wantAtMost(64, `volumes: "/#"`)
	f.wantAtMost(4096, `command: "a"`)
	f.subForm("", `entrypoint: "a" command: "bb" volumes: "/ccc" %s`).wantEnvironment(7)
}

func TestContainerAndProgramHaveSameLimits(t *testing.T) {
	for list, f := range map[string]form{
		"entrypoint": vmForm(t, ".image", `image {reference: "web" %s}`),
		"args":       vmForm(t, ".image", `image {reference: "web" %s}`),
		"argv":       vmForm(t, ".boot.program", "boot {"+agent+rootDisk+writableLayerDisk+"program {%s}}"),
	} {
		f.wantAtMost(4096, list+`: "a"`)
		f.wantError(list+`: "\0"`, text.NULByte)
		f = f.subForm("", list+`: "sh" %s`)
		f.wantEnvironment(len("sh"))
		f.atField(".env").wantError(`env {key: "A" value: "\0"}`, text.NULByte)
		f.subForm(".working_dir", "working_dir: %q").wantInvalid(text.PathInvalid, "srv")
		f.subForm(".user", "user: %q").wantInvalid(text.WordInvalid, "a b")
	}
}

func TestContainerSettingsHaveLimits(t *testing.T) {
	f := vmForm(t, ".image", `image {reference: "web" %s}`)
	f.subForm(".size_bytes", "size_bytes: %dMiB").wantRange(text.SizeOutOfRange, 16, mibIn64TiB/2)
	f.subForm(".working_dir", "working_dir: %q").wantSyntax(text.PathInvalid, `(/[^\x00\x{FFFD}]*)?`, 1024, "/srv")
	f.subForm(".user", "user: %q").wantSyntax(text.WordInvalid, `[!-.0-~]*`, 255, "www:33")
}

func TestProgramNeedsAgentRootAndWritableLayer(t *testing.T) {
	const program = `program {argv: "sh"} `
	f := vmForm(t, ".boot", "boot {%s}")
	f.atField(".initrd").wantError(kernel+program, text.ProgramNeedsAgent)
	f.atField(".program.argv").wantError(agent+"program {}", text.ProgramMissing)
	f.subForm(".program.stop_signal", agent+rootDisk+writableLayerDisk+`program {argv: "sh" stop_signal: %q}`).
		wantSyntax(text.WordInvalid, `[\w./+-]*`, 20, "RTMIN+3")
	for _, root := range []string{"", `disks {name: "root" source ` + file + "}"} {
		f.atField(".disks").wantError(agent+program+writableLayerDisk+root, text.ProgramNeedsDisk, "root")
	}
	f = vmForm(t, ".boot.disks", "boot {"+agent+program+rootDisk+"} volumes {%s}")
	f.wantValid(`volume: "restored" disk: "writable-layer"`)
	f.wantError(`volume: "data"`, text.ProgramNeedsDisk, "writable-layer")
	f.wantError(`volume: "writable-layer" read_only: true`, text.ProgramNeedsDisk, "writable-layer")
}

func TestMountPointsNeedProgram(t *testing.T) {
	f := vmForm(t, "", image+"%s")
	f.atField(".volumes[0].mount_point").wantError(`volumes {volume: "a" mount_point: "/mnt"}`, text.VolumeMountPoint)
	f.atField(".shares[0].mount_point").wantError(`shares {tag: "a" source: "/srv" mount_point: "/mnt"}`, text.ShareMountPoint, "a", "/mnt")
}

func TestSpecOverridesConfigOfImage(t *testing.T) {
	const defaults = ` working_dir: "/srv" user: "www" env {key: "A" value: "image"} `
	const overrides = ` working_dir: "/tmp" user: "me" env {key: "A" value: "spec"} env {key: "C"} `
	const always = ` stop_signal: "SIGQUIT" env {key: "B"} `
	config := parseText[*logv1.ContainerConfig](t, `entrypoint: "init" command: "serve"`+defaults+always)
	guest := parseText[*logv1.GuestKernel](t, "kernel {size_bytes: 2} initrd {size_bytes: 3}")
	for _, c := range []struct {
		container, program string
		layerMiB           int
	}{
		{`terminal: true`, `argv: ["init", "serve"] terminal: true` + defaults, 20480},
		{`args: "check"`, `argv: ["init", "check"]` + defaults, 20480},
		{`entrypoint: "sh" size_bytes: 64MiB`, `argv: "sh"` + defaults, 64},
		{`entrypoint: "sh" args: "-l"` + overrides, `argv: ["sh", "-l"]` + overrides, 20480},
	} {
		spec := parseSpec(t, "vcpus: 7 image {"+c.container+"}")
		wantEqual(t, WithImage(spec, &blixardv1.ImageRef{SizeBytes: 4}, config, guest), parseSpec(t, fmt.Sprintf(`vcpus: 7 memory_bytes: 652MiB boot {
			kernel {size_bytes: 2} initrd {size_bytes: 3} program {%s}
			disks {name: "root" source {size_bytes: 4} read_only: true} disks {name: "writable-layer" size_bytes: %dMiB}}`, c.program+always, c.layerMiB)))
		wantEqual(t, spec.GetBoot(), nil)
	}
}

func TestOnlyProgramHasRootAndWritableLayer(t *testing.T) {
	const disks = `disks {name: "seed" source {}} disks {name: "data" size_bytes: 5MiB}` + rootDisk + writableLayerDisk
	i := parseText[*blixardv1.BootImage](t, "program {}"+disks)
	wantEqual(t, bootspec.RootOf(i), i.Disks[2])
	wantEqual(t, bootspec.WritableLayerMiB(i), 64)
	for _, other := range []string{disks, `program {} disks {name: "root"} disks {name: "writable-layer" size_bytes: 64MiB source {}}`} {
		i := parseText[*blixardv1.BootImage](t, other)
		wantEqual(t, bootspec.RootOf(i), nil)
		wantEqual(t, bootspec.WritableLayerMiB(i), 0)
	}
}

func TestGuestKernelNeedsVersionAndFiles(t *testing.T) {
	f := newForm(t, "kernel", ValidateKernel)
	f.subForm(".version", agent+"version: %q").wantSyntax(text.WordInvalid, `[\w./+~-]+`, 63, "6.1")
	f = f.subForm("", `version: "6.1" %s`)
	f.subForm(".kernel", "kernel %s initrd "+file).wantArtifact()
	f.subForm(".initrd", kernel+"initrd %s").wantArtifact()
	f.wantValid(agent + `agent: "` + digest + `"`)
	f.subForm(".agent", agent+"agent: %q").wantInvalid(text.DigestInvalid, "abc")
}

func TestVersionsAreOrderedByNumbers(t *testing.T) {
	ascending := []string{"6.1", "6.1.0-9-amd64", "6.1.0-9-cloud-amd64", "6.1.0-10", "6.2rc1", "6.8", "6.9", "6.10", "10.0"}
	for i, a := range ascending {
		for j, b := range ascending {
			if got := bootspec.CompareVersions(a, b); got < 0 != (i < j) || got > 0 != (i > j) {
				t.Errorf("CompareVersions(%q, %q) = %d", a, b, got)
			}
		}
	}
}

func TestVolumePathsAreUsableMountPoints(t *testing.T) {
	c := &logv1.ContainerConfig{Volumes: []string{"/data/", "/sys/fs/cgroup", "logs", "/", "/data", "/a b", "/a\nb"}}
	wantEqual(t, VolumePaths(c), []string{"/data", "/logs", "/a b"})
}
