package vmspec

import (
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	// MaxSecretBytes is the size of the largest value, as in Docker.
	MaxSecretBytes  = 500 << 10
	maxSecrets      = 32
	maxSecretTarget = 255
)

// HiddenValue is what a caller who may not edit VMs reads as the value of each variable.
const HiddenValue = "(hidden)"

// ValidateSecret checks the name of a secret, and the size of its value.
func ValidateSecret(name string, size int) *logv1.Error {
	switch err := ValidateName(name); {
	case err != nil:
		return err
	case size == 0:
		return text.Invalid("spec.value", text.SecretEmpty)
	case size > MaxSecretBytes:
		return text.Invalid("spec.value", text.SecretTooLarge, MaxSecretBytes>>10)
	}
	return nil
}

// checkVariables checks the variables that a user has written. A secret may replace a variable of an image.
func checkVariables(s *blixardv1.VMSpec) *logv1.Error {
	field := "spec.boot.program.env"
	env := s.GetBoot().GetProgram().GetEnv()
	if c := s.GetImage(); c != nil {
		field = "spec.image.env"
		env = c.Env
	} else if p := s.GetProcess(); p != nil {
		field = "spec.process.env"
		env = p.Env
	}
	for _, name := range keysOf(env) {
		if env[name] == HiddenValue {
			return text.Invalid(field, text.ValueHidden, name)
		}
	}
	for i, m := range s.GetSecrets() {
		if _, isSet := s.GetImage().GetEnv()[m.GetVariable()]; isSet && m.GetVariable() != "" {
			return text.Invalid(fmt.Sprintf("spec.secrets[%d].variable", i), text.SecretVariableIsSet, m.Variable)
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
	for i, m := range s.Secrets {
		at := fmt.Sprintf("%s[%d]", field, i)
		if err := ValidateName(m.GetSecret()); err != nil {
			err.Field = at + ".secret"
			return err
		}
		check := checkSecretVariable
		if m.Variable == "" {
			check = checkSecretFile
			hasFiles = true
		}
		if err := check(at, m, s.Secrets[:i], s.GetBoot().GetProgram() != nil); err != nil {
			return err
		}
	}
	points := slices.Clone(s.GetBoot().GetProgram().GetFilePaths())
	for _, v := range s.Volumes {
		points = append(points, v.GetMountPoint())
	}
	for _, share := range s.Shares {
		points = append(points, share.GetMountPoint())
	}
	if i := slices.IndexFunc(points, func(p string) bool { return isWithin(p, bootspec.SecretsDir) }); i >= 0 && hasFiles {
		return text.Invalid(field, text.SecretHidesMount, points[i])
	}
	return nil
}

func checkSecretVariable(field string, m *blixardv1.SecretMount, earlier []*blixardv1.SecretMount, hasProgram bool) *logv1.Error {
	switch name := m.Variable; {
	case !hasProgram:
		return text.Invalid(field+".variable", text.SecretVariableNeedsProgram)
	case m.Path != "" || m.Mode != "" || m.Uid != 0 || m.Gid != 0:
		return text.Invalid(field, text.SecretVariableHasFile)
	case len(name) > maxSecretTarget || !consistsOf(name, func(r rune) bool { return r > ' ' && r < 0x7f && r != '=' }):
		return text.Invalid(field+".variable", text.VariableNameInvalid, name)
	case slices.ContainsFunc(earlier, func(o *blixardv1.SecretMount) bool { return o.Variable == name }):
		return text.Invalid(field+".variable", text.Duplicate, name)
	}
	return nil
}

func checkSecretFile(field string, m *blixardv1.SecretMount, earlier []*blixardv1.SecretMount, hasProgram bool) *logv1.Error {
	file := bootspec.SecretPath(m)
	collides := func(o *blixardv1.SecretMount) bool {
		other := bootspec.SecretPath(o)
		return other != "" && (isWithin(file, other) || isWithin(other, file))
	}
	switch _, isMode := bootspec.SecretMode(m); {
	case len(m.Path) > maxSecretTarget || path.Clean(file) != file || file == "/" || isWithin(bootspec.SecretsDir, file) ||
		!consistsOf(file, func(r rune) bool { return r >= ' ' && r < 0x7f }):
		return text.Invalid(field+".path", text.SecretPathInvalid, m.Path)
	case !hasProgram && !isWithin(file, bootspec.SecretsDir):
		return text.Invalid(field+".path", text.SecretPathNeedsProgram)
	case slices.ContainsFunc(earlier, collides):
		return text.Invalid(field+".path", text.SecretPathTaken, file)
	case !isMode:
		return text.Invalid(field+".mode", text.SecretModeInvalid, m.Mode)
	case m.Uid >= 1<<31:
		return text.Invalid(field+".uid", text.OutOfRange, m.Uid, 0, 1<<31-1)
	case m.Gid >= 1<<31:
		return text.Invalid(field+".gid", text.OutOfRange, m.Gid, 0, 1<<31-1)
	}
	return nil
}

// isWithin reports whether a path is dir, or is below it.
func isWithin(path, dir string) bool { return strings.HasPrefix(path+"/", dir+"/") }
