package vmspec

import (
	"math"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestNamesAreDNSLabels(t *testing.T) {
	form{t, "name", "%s", ValidateName}.wantSyntax(text.NameInvalid, `[A-Za-z0-9][\w.-]*`, 63, "web")
	form{t, "name", "%s", ValidateName}.wantInvalid(text.NameReserved, "web.writable-layer.1-132", "My_db.db.img.2-5")
	form{t, "name", "%s", ValidateDNSLabel}.wantSyntax(text.DNSLabelInvalid, `[a-z0-9]([a-z0-9-]*[a-z0-9])?`, 63, "web")
	for _, name := range []string{"..", "ａ", "\xff", "a\u200bb"} {
		for _, err := range []*logv1.Error{ValidateVM(name, nil), ValidateVolume(name, nil), ValidateNetwork(name, nil)} {
			wantEqual(t, err.GetField(), "name")
		}
	}
}

func TestOnlyNixosSpecNeedsHostNameAsName(t *testing.T) {
	for _, name := range []string{"pales_1", "Web"} {
		wantEqual(t, ValidateVM(name, parseSpec(t, nixos)).GetField(), "")
	}
	for _, name := range []string{"db.example.org", "web_"} {
		wantEqual(t, ValidateVM(name, parseSpec(t, nixos)), text.Invalid("name", text.NixosNameInvalid, name))
		wantEqual(t, ValidateVM(name, parseSpec(t, flake)).GetField(), "")
	}
}

func TestVMNeedsSpecWithSource(t *testing.T) {
	wantEqual(t, ValidateVM("web", nil), text.Invalid("spec", text.SpecMissing))
	f := vmForm(t, ".source", "%s")
	f.wantValid(image, process, nixos, flake, container)
	f.wantError("", text.SourceMissing)
}

func TestNumbersOfVMHaveLimits(t *testing.T) {
	vmForm(t, ".vcpus", image+"vcpus: %d").wantRange(text.OutOfRange, 1, 256)
	vmForm(t, ".memory_bytes", image+"memory_bytes: %dMiB").wantRange(text.SizeOutOfRange, 32, 16777216)
	vmForm(t, ".lease", image+"lease: %dms").wantRange(text.DurationOutOfRange, 1000, 3600000)
	vmForm(t, ".stop_grace", image+"stop_grace: %dms").wantRange(text.DurationOutOfRange, 0, 600000)
	vmForm(t, ".priority", image+"priority: %d").wantRange(text.OutOfRange, -1000, 1000)
	vmForm(t, ".prebuild", nixos+"prebuild: %d").wantRange(text.OutOfRange, 0, 16)
	vmForm(t, ".prebuild", image+"prebuild: %d").wantError(1, text.PrebuildNeedsNix)
	vmForm(t, ".backup_system", image+"backup_system: %t").wantError(false, text.BackupSystemNeedsNix)
}

func TestUnknownEnumListsKnownValues(t *testing.T) {
	for field, known := range map[string]string{
		"hypervisor":     "HYPERVISOR_UNSPECIFIED, HYPERVISOR_QEMU, HYPERVISOR_CLOUD_HYPERVISOR, HYPERVISOR_FIRECRACKER, HYPERVISOR_PROCESS",
		"restart_policy": "RESTART_POLICY_UNSPECIFIED, RESTART_POLICY_ALWAYS, RESTART_POLICY_ON_FAILURE, RESTART_POLICY_NEVER",
		"machine":        "MACHINE_UNSPECIFIED, MACHINE_MICROVM, MACHINE_Q35",
		"on_host_loss":   "ON_HOST_LOSS_UNSPECIFIED, ON_HOST_LOSS_REPLACE, ON_HOST_LOSS_WAIT",
		"on_update":      "ON_UPDATE_NEXT_START or ON_UPDATE_RESTART",
	} {
		f := vmForm(t, "."+field, image+field+": %d")
		f.wantValid(1, 2)
		f.wantError(77, text.Unknown, 77, known)
		f.wantError(-1, text.Unknown, -1, known)
	}
}

func TestImageNeedsValidFiles(t *testing.T) {
	vmForm(t, ".boot.kernel", "%s").wantError("boot {}", text.KernelMissing)
	vmForm(t, ".boot.initrd", "boot {"+kernel+"initrd %s}").wantArtifact()
	f := vmForm(t, ".boot.kernel", "boot {kernel %s}")
	f.wantArtifact()
	f.subForm(".digest", "{size_bytes: 1 digest: %q}").wantSyntax(text.DigestInvalid, `[0-9a-f]{64}`, 64, digest)
	f.wantValid(fileOfSize(64 << 40))
	f.atField(".size_bytes").wantError(fileOfSize(64<<40+1), text.ArtifactTooLarge, 64<<40+1)
}

func TestCmdlineIsShortPrintableASCII(t *testing.T) {
	f := vmForm(t, ".boot.cmdline", "boot {"+kernel+"cmdline: %q}")
	f.wantValid("console=ttyS0 a=~", textOfSize(1500))
	f.wantError(textOfSize(1501), text.TextTooLong, 1501, 1500)
	for _, c := range []string{"a\nb", "\x00", "\x1f", "\x7f", "ä"} {
		f.wantError(c, text.CmdlineInvalid)
	}
}

func TestDisksHaveUniqueNamesAndSizes(t *testing.T) {
	disks := vmForm(t, ".boot.disks", "boot {"+kernel+"%s}")
	disks.wantAtMost(16, `disks {name: "d#" size_bytes: 1MiB}`)
	disks.atField("[1].name").wantError(repeatItem(2, `disks {name: "a" size_bytes: 1MiB}`), text.Duplicate, "a")
	disks.wantError(`disks {name: "a" size_bytes: 67108864MiB} disks {name: "b" source `+file+`}`, text.DisksTooLarge, mibIn64TiB+1)
	disks.subForm("[0].name", "disks {size_bytes: 1MiB name: %q}").wantSyntax(text.DiskNameInvalid, `[a-z0-9-]+`, 20, "data")

	disk := disks.subForm("[0]", `disks {name: "a" %s}`)
	disk.subForm(".size_bytes", "size_bytes: %dMiB").wantRange(text.SizeOutOfRange, 1, mibIn64TiB)
	disk.atField(".size_bytes").wantError("", text.DiskSizeMissing)
	disk.atField(".read_only").wantError("size_bytes: 1MiB read_only: true", text.ReadOnlyBlankDisk)
	disk.subForm(".source", "read_only: true source %s").wantArtifact()
	copied := disk.subForm(".size_bytes", "size_bytes: %dMiB source "+fileOfSize(1<<20+1))
	copied.wantValid(0, 2, 3)
	copied.wantError(1, text.DiskSmallerThanSource, 1, 2)
}

func TestProcessMustFitExecve(t *testing.T) {
	f := vmForm(t, ".process", "process {%s}")
	f.atField(".argv").wantError("", text.ProgramMissing)
	f.atField(".argv").wantAtMost(4096, `argv: "/a"`)
	f.subForm(".argv[0]", "argv: %q").wantInvalid(text.ProgramPathInvalid, "", "sleep", "/bin/", "/")

	f = f.subForm("", `argv: "/a" %s`)
	f.wantEnvironment(len("/a"))
	f.atField(".argv[1]").wantError(`argv: "a\0"`, text.NULByte)
	f.atField(`.env["A"]`).wantError(`env {key: "A" value: "\0"}`, text.NULByte)
	f.atField(`.env["\x00"]`).wantError(`env {key: "\0"}`, text.NULByte)

	spec := parseSpec(t, process)
	spec.GetProcess().Argv[0] = "/\xff"
	wantEqual(t, ValidateVM("web", spec), text.Invalid("spec.process.argv[0]", text.NotUTF8))
}

// wantEnvironment checks the env of a program whose arguments have argvSize bytes.
func (f form) wantEnvironment(argvSize int) {
	f.t.Helper()
	f.atField(".env").wantAtMost(4096, `env {key: "A#"}`)
	f.subForm(".env", "env {key: %q}").wantInvalid(text.VariableNameInvalid, "", "A=B")
	value := f.subForm("", `env {key: "KEY" value: %q}`)
	fits := textOfSize(128<<10 - argvSize - len("KEY"))
	value.wantValid(fits)
	value.wantError(fits+"x", text.ProgramTooLong, 128<<10+1, 128<<10)
}

func TestLabelsAreShortWords(t *testing.T) {
	const field = "require"
	f := vmForm(t, "."+field, image+"%s")
	f.wantAtMost(256, field+` {key: "k#"}`)
	f.wantError(field+` {value: "x"}`, text.LabelKeyMissing)
	f.wantError(repeatItem(60, field+` {key: "#!"}`), text.LabelInvalid, "1!") // the same on every node
	f.subForm("", field+` {key: "k" value: %q}`).wantSyntax(text.LabelInvalid, `[\w./-]*`, 63, "web")
}

func TestInvalidKeepsItsArguments(t *testing.T) {
}

func TestMebibytesRoundUpWithoutOverflow(t *testing.T) {
	const most = 1<<44 - 1
	for in, want := range map[uint64]uint64{
		0: 0, 1: 1, 1 << 20: 1, 1<<20 + 1: 2, most<<20 - 1: most, most << 20: most, most<<20 + 1: most, math.MaxUint64: most,
	} {
		wantEqual(t, Mebibytes(in), want)
	}
}
