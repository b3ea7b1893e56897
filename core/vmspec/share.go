package vmspec

import (
	"fmt"
	"path"
	"slices"
	"strconv"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const maxImageShares = 8

// checkShares checks the shares of an image VM. checkMounts checks those of a NixOS system.
func checkShares(s *blixardv1.VMSpec) *logv1.Error {
	list := s.AttachedShares()
	const field = "spec.shares"
	switch {
	case len(list) == 0:
		return nil
	case s.GetBoot() == nil:
		return text.Invalid(field, text.SharesNeedImage)
	case len(list) > maxImageShares:
		return text.Invalid(field, text.TooMany, len(list), maxImageShares)
	}
	tags := map[string]bool{}
	for i, sh := range list {
		at := fmt.Sprintf("%s[%d]", field, i)
		if err := checkShare(at, sh, tags); err != nil {
			return err
		}
	}
	return nil
}

// checkShare checks one share, and adds its tag to tags, which must not contain it yet.
func checkShare(at string, sh *blixardv1.Share, tags map[string]bool) *logv1.Error {
	tag := sh.GetTag()
	if !consistsOf(tag, wordRune) || tag == "" || len(tag) > 36 || tag[0] == '-' {
		return text.Invalid(at+".tag", text.TagInvalid, tag)
	}
	if tags[tag] {
		return text.Invalid(at+".tag", text.Duplicate, tag)
	}
	tags[tag] = true
	if sh.GetUser() != "" {
		return checkUserShare(at, sh)
	}
	return checkPath(at+".source", sh.GetSource())
}

// checkUserShare checks a share with the rights of a user. The source may have any characters, because only the shim reads it.
func checkUserShare(at string, sh *blixardv1.Share) *logv1.Error {
	id, err := strconv.ParseUint(sh.User, 10, 32)
	if err != nil || strconv.FormatUint(id, 10) != sh.User || sh.MountPoint == "" {
		return invalidShareUser(at, sh)
	}
	if p := sh.Source; !path.IsAbs(p) || path.Clean(p) != p || len(p) > maxHostPath || !consistsOf(p, func(r rune) bool { return r >= ' ' }) {
		return text.Invalid(at+".source", text.PathInvalid, p)
	}
	return nil
}

func invalidShareUser(at string, sh *blixardv1.Share) *logv1.Error {
	return text.Invalid(at+".user", text.ShareUserInvalid, sh.User[:min(len(sh.User), 20)])
}

// DataPaths returns the paths of its host that a VM uses as shares or disks, except the Nix store. runner is the
// build of the spec, or nil. Only the runner shows the shares that a Nix module adds.
func DataPaths(spec *blixardv1.VMSpec, runner *logv1.Runner) (paths []string) {
	for _, share := range spec.GetShares() {
		paths = append(paths, share.Source)
	}
	for _, disk := range spec.GetNixos().GetDisks() {
		paths = append(paths, disk.GetPath())
	}

	config := spec.GetFlake().GetConfig()
	paths = slices.Concat(paths, config.GetOtherStorage(), config.GetHostVolumes(), runner.GetHostShares())
	return slices.DeleteFunc(paths, func(p string) bool { return !path.IsAbs(p) || isWithin(path.Clean(p), "/nix/store") })
}
