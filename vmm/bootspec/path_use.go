package bootspec

import (
	"path"
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// PathKind is the purpose for which a VM uses a path of its host.
type PathKind int

// The kinds of paths.
const (
	SharePath PathKind = iota
	// LivePath is a share with the rights of a user, who has granted them on one host.
	LivePath
	ImagePath
	CredentialPath
)

// PathUse is an absolute path of its host, outside of the Nix store, from which a guest gets data.
type PathUse struct {
	Path     string
	Kind     PathKind
	ReadOnly bool
	// MountPoint is the path in the guest, if the spec has one. User is that of a LivePath.
	MountPoint, User string
	// Importable is set if a disk of the VM should replace the path: see IsImportedByDefault.
	Importable bool
}

// IsProvidedByHost reports whether a path has no state of the VM, so that each host may have its own version of it.
func (use PathUse) IsProvidedByHost() bool {
	return use.ReadOnly || (use.Kind == SharePath && IsRuntimePath(use.Path))
}

// IsRuntimePath reports whether a path is below /run, where a host keeps files such as its decrypted secrets. Many
// flakes share these without readOnly.
func IsRuntimePath(name string) bool { return Within(name, []string{"/run"}) }

// PathUses returns the paths that a spec uses. built has the shares of its Nix runner, and may be nil. Only the runner shows
// those that a module adds. It does not show whether they are read-only, so they count as writable.
func PathUses(spec *blixardv1.VMSpec, built []string) (uses []PathUse) {
	for _, share := range allShares(spec) {
		use := PathUse{Path: share.GetSource(), ReadOnly: share.GetReadOnly(), MountPoint: share.GetMountPoint(), User: share.GetUser()}
		if share.GetUser() != "" {
			use.Kind = LivePath
		}
		uses = append(uses, use)
	}
	for _, disk := range spec.GetNixos().GetDisks() {
		uses = append(uses, PathUse{Path: disk.GetPath(), Kind: ImagePath, ReadOnly: disk.GetReadOnly(), MountPoint: disk.GetMountPoint()})
	}

	config := spec.GetFlake().GetConfig()
	for _, mount := range config.GetMounts() {
		use := PathUse{Path: mount.GetSource(), ReadOnly: mount.GetReadOnly(), MountPoint: mount.GetMountPoint(), Importable: IsImportedByDefault(mount)}
		if !mount.IsShare() {
			use.Kind = ImagePath
		}
		uses = append(uses, use)
	}
	for _, credential := range config.GetHostCredentials() {
		uses = append(uses, PathUse{Path: credential, Kind: CredentialPath, ReadOnly: true})
	}

	for _, source := range built {
		if !slices.ContainsFunc(uses, func(use PathUse) bool { return use.Path == source }) {
			uses = append(uses, PathUse{Path: source})
		}
	}
	return slices.DeleteFunc(uses, func(use PathUse) bool { return !IsDataPath(use.Path) })
}

// IsDataPath reports whether a path is absolute, and outside of the Nix store.
func IsDataPath(name string) bool { return path.IsAbs(name) && !Within(name, []string{"/nix/store"}) }

// IsImportable reports whether a disk of its VM can replace a share or an image of a flake.
func IsImportable(mount *blixardv1.MicrovmMount) bool {
	return !mount.GetReadOnly() && mount.GetObstacle() == blixardv1.ImportObstacle_IMPORT_OBSTACLE_UNSPECIFIED
}

// IsImportedByDefault reports whether 'vm unshare' imports a mount that its user has not named.
func IsImportedByDefault(mount *blixardv1.MicrovmMount) bool {
	isRuntimeShare := mount.IsShare() && IsRuntimePath(mount.GetSource())
	return IsImportable(mount) && !isRuntimeShare
}

// allShares returns the shares of a spec. Until a pod is completed, they are in its containers.
func allShares(spec *blixardv1.VMSpec) []*blixardv1.Share {
	if spec.GetPod() == nil {
		return spec.GetShares()
	}

	var shares []*blixardv1.Share
	for _, container := range Containers(spec) {
		shares = append(shares, container.Spec.GetShares()...)
	}
	return shares
}
