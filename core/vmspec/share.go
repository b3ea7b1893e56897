package vmspec

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	maxImageShares = 16
	maxShareTag    = 36
)

// checkShares checks the shares of an image VM. checkMounts checks those of a NixOS system.
func checkShares(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.shares"
	list := s.AttachedShares()
	switch {
	case len(list) == 0:
		return nil
	case s.GetBoot() == nil:
		return text.Invalid(field, text.SharesNeedImage)
	case len(list) > maxImageShares:
		return text.Invalid(field, text.TooMany, len(list), maxImageShares)
	}

	tags := map[string]bool{}
	for i, share := range list {
		at := fmt.Sprintf("%s[%d]", field, i)
		if err := checkShare(at, share, tags); err != nil {
			return err
		}
	}
	return nil
}

// checkShare checks one share, and adds its tag to tags, which must not contain it yet.
func checkShare(at string, share *blixardv1.Share, tags map[string]bool) *logv1.Error {
	tag := share.GetTag()
	if !isToken(tag, maxShareTag, wordRune) || tag[0] == '-' {
		return text.Invalid(at+".tag", text.TagInvalid, tag)
	}
	if tags[tag] {
		return text.Invalid(at+".tag", text.Duplicate, tag)
	}
	tags[tag] = true

	if share.GetUser() != "" {
		return checkUserShare(at, share)
	}
	return checkPath(at+".source", share.GetSource())
}

// checkUserShare checks a share with the rights of a user. The source may have any characters, because only the shim reads it.
func checkUserShare(at string, share *blixardv1.Share) *logv1.Error {
	id, err := strconv.ParseUint(share.User, 10, 32)
	isNumber := err == nil && strconv.FormatUint(id, 10) == share.User
	if !isNumber || share.MountPoint == "" {
		return invalidShareUser(at, share)
	}
	if !isCleanPath(share.Source) || !consistsOf(share.Source, nonControlRune) {
		return text.Invalid(at+".source", text.PathInvalid, share.Source)
	}
	return nil
}

func invalidShareUser(at string, share *blixardv1.Share) *logv1.Error {
	const maxShown = 20
	shown := share.User[:min(len(share.User), maxShown)]
	return text.Invalid(at+".user", text.ShareUserInvalid, shown)
}

// DataPaths returns the paths of its host from which a VM gets data, except the Nix store. It begins with those of
// bootspec.PathUses. runner is the build of the spec, or nil.
func DataPaths(spec *blixardv1.VMSpec, runner *logv1.Runner) (paths []string) {
	for _, use := range bootspec.PathUses(spec, runner.GetHostShares()) {
		paths = append(paths, use.Path)
	}
	for _, other := range spec.GetFlake().GetConfig().GetOtherStorage() {
		if bootspec.IsDataPath(other) {
			paths = append(paths, other)
		}
	}
	return paths
}

// WrittenPaths returns the shares and the images of its host that a guest may write. No copy contains them.
func WrittenPaths(spec *blixardv1.VMSpec) []bootspec.PathUse {
	return slices.DeleteFunc(bootspec.PathUses(spec, nil), func(use bootspec.PathUse) bool { return use.ReadOnly })
}

// hasDisks reports whether a VM has a disk or a volume. Each container has its writable layer.
func hasDisks(spec *blixardv1.VMSpec) bool {
	return NamesImages(spec) || len(OwnDisks(spec)) > 0 || len(spec.GetVolumes()) > 0
}
