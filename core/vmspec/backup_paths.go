package vmspec

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/backup/calendar"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// ShareBackupClusterVersion is the cluster version from which each host can save shares, and can restore hard links.
const ShareBackupClusterVersion = 2

// BackupPaths divides the paths of its host that a guest may write by what its backups do with them. Each list is sorted.
type BackupPaths struct {
	// Shares are saved. A share inside of another one is part of that one, and is not listed.
	Shares []bootspec.PathUse
	// Images are disks at a path of the host. No backup can contain them, so each backup is incomplete.
	Images []string
	// LeftOut has the paths that have opted out, that are below /run, or that several hosts share.
	LeftOut []string
}

// BackupPathsOf returns the paths of a spec. runner is its build, or nil. sharedPaths are those of its host.
func BackupPathsOf(spec *blixardv1.VMSpec, runner *logv1.Runner, sharedPaths []string) (paths BackupPaths) {
	uses := bootspec.DataUses(spec, runner)
	slices.SortStableFunc(uses, func(a, b bootspec.PathUse) int { return cmp.Compare(a.Path, b.Path) }) // a parent comes first

	for _, use := range uses {
		switch {
		case use.ReadOnly || !bootspec.IsDataPath(use.Path) || paths.Saves(use.Path):
		case IsExcludedFromBackups(spec, use) || bootspec.IsRuntimePath(use.Path) || bootspec.Within(use.Path, sharedPaths):
			paths.LeftOut = append(paths.LeftOut, use.Path)
		case use.Kind == bootspec.ImagePath:
			paths.Images = append(paths.Images, use.Path)
		default:
			paths.Shares = append(paths.Shares, use)
		}
	}

	// A path with two mounts is saved unless both opt out.
	paths.LeftOut = slices.DeleteFunc(slices.Compact(paths.LeftOut), paths.Saves)
	return paths
}

// Saves reports whether a path is one of the shares, or is inside of one.
func (p BackupPaths) Saves(path string) bool {
	return slices.ContainsFunc(p.Shares, func(share bootspec.PathUse) bool { return bootspec.Within(path, []string{share.Path}) })
}

// IsExcludedFromBackups reports whether the backup_exclude of a spec names a path.
func IsExcludedFromBackups(spec *blixardv1.VMSpec, use bootspec.PathUse) bool {
	return slices.Contains(spec.GetBackupExclude(), use.Path) || slices.Contains(spec.GetBackupExclude(), use.MountPoint)
}

func checkBackupExclude(spec *blixardv1.VMSpec) *logv1.Error {
	return checkItems("spec.backup_exclude", spec.GetBackupExclude(), text.PathInvalid, isCleanPath)
}

// HasBackupSchedule reports whether a spec asks for backups itself.
func HasBackupSchedule(spec *blixardv1.VMSpec) bool {
	return spec.GetBackup() != "" && spec.Backup != calendar.Off
}

// CheckBackupHasData refuses a schedule in the spec of a VM that has all its data in images of its host.
func CheckBackupHasData(name string, spec *blixardv1.VMSpec) *logv1.Error {
	written := WrittenPaths(spec)
	hasShare := slices.ContainsFunc(written, func(use bootspec.PathUse) bool { return use.Kind != bootspec.ImagePath })

	switch {
	case !HasBackupSchedule(spec) || len(written) == 0 || hasShare || hasDisks(spec):
		return nil
	case written[0].Importable:
		return text.Invalid("spec.backup", text.BackupOfHostData, name, written[0].Path)
	}
	return text.Invalid("spec.backup", text.BackupOfShare, written[0].Path)
}
