package vmspec

import (
	"fmt"
	"path"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	// MaxSecretBytes is the size of the largest value, as in Docker.
	MaxSecretBytes  = 500 << 10
	maxSecrets      = 64
	maxSecretTarget = 255
	maxOwnerID      = 1<<31 - 1
)

// ValidateSecret checks the name of a secret, and the size of its value.
func ValidateSecret(name string, size int) *logv1.Error {
	if err := ValidateName(name); err != nil {
		return err
	}
	switch {
	case size == 0:
		return text.Invalid("spec.value", text.SecretEmpty)
	case size > MaxSecretBytes:
		return text.Invalid("spec.value", text.SecretTooLarge, MaxSecretBytes>>10)
	}
	return nil
}

// checkVariables checks the variables that a user has written. A secret may replace a variable of an image.
func checkVariables(s *blixardv1.VMSpec) *logv1.Error {
	for i, mount := range s.GetSecrets() {
		variable := mount.GetVariable()
		if _, isSet := s.GetImage().GetEnv()[variable]; isSet && variable != "" {
			return text.Invalid(fmt.Sprintf("spec.secrets[%d].variable", i), text.SecretVariableIsSet, variable)
		}
	}
	return nil
}

func checkSecrets(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.secrets"
	switch n := len(s.GetSecrets()); {
	case n == 0:
		return nil
	case n > maxSecrets:
		return text.Invalid(field, text.TooMany, n, maxSecrets)
	case s.GetProcess() != nil:
		return text.Invalid(field, text.SecretsNeedAgent)
	}

	hasFiles := false
	for i, mount := range s.Secrets {
		at := fmt.Sprintf("%s[%d]", field, i)
		if err := ValidateName(mount.GetSecret()); err != nil {
			err.Field = at + ".secret"
			return err
		}
		if FilesNumber(mount.Secret) > 0 {
			return text.Invalid(at+".secret", text.SecretHasProjectFiles, mount.Secret)
		}

		check := checkSecretVariable
		if mount.Variable == "" {
			check = checkSecretFile
			hasFiles = true
		}
		hasProgram := s.GetBoot().GetProgram() != nil
		if err := check(at, mount, s.Secrets[:i], hasProgram); err != nil {
			return err
		}
	}
	if !hasFiles {
		return nil
	}

	for _, point := range mountPoints(s) {
		if isWithin(point, bootspec.SecretsDir) {
			return text.Invalid(field, text.SecretHidesMount, point)
		}
	}
	return nil
}

// mountPoints returns where a spec mounts files, volumes and shares.
func mountPoints(s *blixardv1.VMSpec) []string {
	points := slices.Clone(s.GetBoot().GetProgram().GetFilePaths())
	for _, volume := range s.Volumes {
		points = append(points, volume.GetMountPoint())
	}
	for _, share := range s.Shares {
		points = append(points, share.GetMountPoint())
	}
	return points
}

func checkSecretVariable(field string, mount *blixardv1.SecretMount, earlier []*blixardv1.SecretMount, hasProgram bool) *logv1.Error {
	name := mount.Variable
	hasOwner := mount.Uid != 0 || mount.Gid != 0
	describesFile := mount.Path != "" || mount.Mode != "" || hasOwner
	isSameVariable := func(other *blixardv1.SecretMount) bool { return other.Variable == name }

	switch {
	case !hasProgram:
		return text.Invalid(field+".variable", text.SecretVariableNeedsProgram)
	case describesFile:
		return text.Invalid(field, text.SecretVariableHasFile)
	case !isVariableName(name) || !isToken(name, maxSecretTarget, visibleRune):
		return text.Invalid(field+".variable", text.VariableNameInvalid, name)
	case slices.ContainsFunc(earlier, isSameVariable):
		return text.Invalid(field+".variable", text.Duplicate, name)
	}
	return nil
}

func checkSecretFile(field string, mount *blixardv1.SecretMount, earlier []*blixardv1.SecretMount, hasProgram bool) *logv1.Error {
	file := bootspec.SecretPath(mount)
	_, isMode := bootspec.SecretMode(mount)
	collides := func(other *blixardv1.SecretMount) bool {
		otherFile := bootspec.SecretPath(other)
		return otherFile != "" && (isWithin(file, otherFile) || isWithin(otherFile, file))
	}

	switch {
	case len(mount.Path) > maxSecretTarget || !isSecretFile(file):
		return text.Invalid(field+".path", text.SecretPathInvalid, mount.Path)
	case !hasProgram && !isWithin(file, bootspec.SecretsDir):
		return text.Invalid(field+".path", text.SecretPathNeedsProgram)
	case slices.ContainsFunc(earlier, collides):
		return text.Invalid(field+".path", text.SecretPathTaken, file)
	case !isMode:
		return text.Invalid(field+".mode", text.SecretModeInvalid, mount.Mode)
	case mount.Uid > maxOwnerID:
		return text.Invalid(field+".uid", text.OutOfRange, mount.Uid, 0, maxOwnerID)
	case mount.Gid > maxOwnerID:
		return text.Invalid(field+".gid", text.OutOfRange, mount.Gid, 0, maxOwnerID)
	}
	return nil
}

// isSecretFile reports whether a secret can be at a path in the guest.
func isSecretFile(file string) bool {
	if path.Clean(file) != file || !consistsOf(file, printableRune) {
		return false
	}
	hidesSecretsDir := file == "/" || isWithin(bootspec.SecretsDir, file)
	return !hidesSecretsDir
}
