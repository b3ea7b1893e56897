package vmspec

import (
	"fmt"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

func checkBoot(boot *blixardv1.BootImage) *logv1.Error {
	kernel := boot.GetKernel()
	if kernel == nil {
		return text.Invalid("spec.boot.kernel", text.KernelMissing)
	}
	if err := ValidateArtifact("spec.boot.kernel", kernel.Digest, kernel.SizeBytes); err != nil {
		return err
	}
	if initrd := boot.Initrd; initrd != nil {
		if err := ValidateArtifact("spec.boot.initrd", initrd.Digest, initrd.SizeBytes); err != nil {
			return err
		}
	}

	if err := checkCmdline(boot.Cmdline); err != nil {
		return err
	}
	if err := checkProgram(boot); err != nil {
		return err
	}
	return checkDisks(boot)
}

// ValidateArtifact checks a reference to content of size bytes.
func ValidateArtifact(field string, digest string, size uint64) *logv1.Error {
	if err := ValidateDigest(field+".digest", digest); err != nil {
		return err
	}
	if size == 0 {
		return text.Invalid(field+".size_bytes", text.ArtifactEmpty)
	}
	if size > maxBlobBytes {
		return text.Invalid(field+".size_bytes", text.ArtifactTooLarge, size)
	}
	return nil
}

func checkCmdline(cmdline string) *logv1.Error {
	const field = "spec.boot.cmdline"
	if len(cmdline) > maxCmdline {
		return text.Invalid(field, text.TextTooLong, len(cmdline), maxCmdline)
	}
	if !consistsOf(cmdline, printableRune) {
		return text.Invalid(field, text.CmdlineInvalid)
	}
	return nil
}

// mostDisks returns how many disks and volumes a VM can have. Blixard's kernel finds them on PCI too.
func mostDisks(boot *blixardv1.BootImage) int {
	const withPrograms = 128
	if bootspec.HasPrograms(boot) {
		return withPrograms
	}
	return maxDisks
}

func checkDisks(boot *blixardv1.BootImage) *logv1.Error {
	disks := boot.Disks
	if n := len(disks); n > mostDisks(boot) {
		return text.Invalid("spec.boot.disks", text.TooMany, n, mostDisks(boot))
	}

	seen := map[string]bool{}
	var totalMiB uint64
	for i, disk := range disks {
		field := fmt.Sprintf("spec.boot.disks[%d]", i)
		if err := checkDisk(field, disk); err != nil {
			return err
		}
		if err := checkDiskLimit(field, disk.GetLimit()); err != nil {
			return err
		}
		if seen[disk.GetName()] {
			return text.Invalid(field+".name", text.Duplicate, disk.GetName())
		}
		seen[disk.GetName()] = true

		// The sum can't overflow, because there are at most 128 disks of at most 64 TiB.
		sourceMiB := Mebibytes(disk.GetSource().GetSizeBytes())
		totalMiB += max(disk.SizeMiB(), sourceMiB)
	}

	if totalMiB > MaxDiskMiB {
		return text.Invalid("spec.boot.disks", text.DisksTooLarge, totalMiB)
	}
	return nil
}

func isDiskName(name string) bool { return isToken(name, maxDiskName, nameRune) }

func checkDisk(field string, disk *blixardv1.Disk) *logv1.Error {
	if !isDiskName(disk.GetName()) {
		return text.Invalid(field+".name", text.DiskNameInvalid, disk.GetName())
	}
	sizeMiB := disk.SizeMiB()
	if sizeMiB > MaxDiskMiB {
		return text.Invalid(field+".size_bytes", text.SizeOutOfRange, sizeMiB, 1, MaxDiskMiB)
	}

	source := disk.GetSource()
	if source == nil {
		if sizeMiB == 0 {
			return text.Invalid(field+".size_bytes", text.DiskSizeMissing)
		}
		if disk.GetReadOnly() {
			return text.Invalid(field+".read_only", text.ReadOnlyBlankDisk)
		}
		return nil
	}

	if err := ValidateArtifact(field+".source", source.Digest, source.SizeBytes); err != nil {
		return err
	}
	if sourceMiB := Mebibytes(source.SizeBytes); sizeMiB != 0 && sizeMiB < sourceMiB {
		return text.Invalid(field+".size_bytes", text.DiskSmallerThanSource, sizeMiB, sourceMiB)
	}
	return nil
}
