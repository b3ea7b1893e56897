package resource

import (
	"cmp"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Spec returns a spec of the state for an answer.
// The result is a deep copy, because HideVariables changes answers.
func Spec(stored *blixardv1.VMSpec) *blixardv1.VMSpec {
	if stored == nil {
		return nil
	}
	return logv1.Clone(stored)
}

// ValidateVM returns the first error that a cluster finds in a VM without reading its state, or nil.
// Clients call it to fail early.
func ValidateVM(name string, labels map[string]string, s *blixardv1.VMSpec) *blixardv1.Error {
	return fieldError(cmp.Or(vmspec.ValidateVM(name, s), vmspec.ValidateLabels("labels", labels)))
}

// ValidateResource is ValidateVM for a volume, a network or a secret. Without a spec, it checks the other arguments.
func ValidateResource(name string, labels, annotations map[string]string, spec any) *blixardv1.Error {
	err := cmp.Or(vmspec.ValidateName(name), vmspec.ValidateLabels("labels", labels), vmspec.ValidateAnnotations("annotations", annotations))
	switch s := spec.(type) {
	case *blixardv1.VolumeSpec:
		volume := &logv1.VolumeSpec{SizeMib: s.SizeBytes / mib, Format: logv1.VolumeFormat(s.Format), Copies: s.Copies}
		err = cmp.Or(err, vmspec.CheckWholeMiB("spec.size_bytes", s.SizeBytes), vmspec.ValidateVolume(name, volume))
	case *blixardv1.NetworkSpec:
		err = cmp.Or(err, vmspec.ValidateNetwork(name, NetworkSpecRecord(s)))
	case *blixardv1.SecretSpec:
		err = cmp.Or(err, vmspec.ValidateSecret(name, len(s.Value)))
	}
	return fieldError(err)
}

func fieldError(err *logv1.Error) *blixardv1.Error {
	if err == nil {
		return nil
	}
	return &blixardv1.Error{Field: err.Field, Message: err.Message, Advice: err.Advice}
}
