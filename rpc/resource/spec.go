package resource

import (
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Spec returns a deep copy of a spec of the state, for an answer.
func Spec(stored *blixardv1.VMSpec) *blixardv1.VMSpec {
	if stored == nil {
		return nil
	}
	return proto.CloneOf(stored)
}

// ValidateVM returns the first error that a cluster finds in a VM without reading its state, or nil.
// Clients call it to fail early.
func ValidateVM(name string, labels map[string]string, s *blixardv1.VMSpec) *blixardv1.Error {
	if err := vmspec.ValidateVM(name, s); err != nil {
		return fieldError(err)
	}
	return fieldError(vmspec.ValidateLabels("labels", labels))
}

// ValidateResource is ValidateVM for a volume, a network or a secret. Without a spec, it checks the other arguments.
func ValidateResource(name string, labels, annotations map[string]string, spec any) *blixardv1.Error {
	if err := vmspec.ValidateName(name); err != nil {
		return fieldError(err)
	}
	if err := vmspec.ValidateLabels("labels", labels); err != nil {
		return fieldError(err)
	}
	if err := vmspec.ValidateAnnotations("annotations", annotations); err != nil {
		return fieldError(err)
	}

	switch spec := spec.(type) {
	case *blixardv1.VolumeSpec:
		if err := vmspec.CheckWholeMiB("spec.size_bytes", spec.SizeBytes); err != nil {
			return fieldError(err)
		}
		volume := &logv1.VolumeSpec{
			SizeMib:   spec.SizeBytes / mib,
			Format:    logv1.VolumeFormat(spec.Format),
			CopyCount: spec.Copies,
			Backup:    spec.Backup,
		}
		return fieldError(vmspec.ValidateVolume(name, volume))
	case *blixardv1.NetworkSpec:
		return fieldError(vmspec.ValidateNetwork(name, NetworkSpecRecord(spec)))
	case *blixardv1.SecretSpec:
		return fieldError(vmspec.ValidateSecret(name, len(spec.Value)))
	}
	return nil
}

func fieldError(err *logv1.Error) *blixardv1.Error {
	if err == nil {
		return nil
	}
	return &blixardv1.Error{Field: err.Field, Message: err.Message, Advice: err.Advice, MessageKey: err.Reason}
}
