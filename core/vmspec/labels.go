package vmspec

import (
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func checkRequire(s *blixardv1.VMSpec) *logv1.Error {
	return ValidateLabels("spec.require", s.GetRequire())
}

// ValidateLabels checks labels, of a VM, of a host or of a selector.
func ValidateLabels(field string, labels map[string]string) *logv1.Error {
	if n := len(labels); n > maxLabels {
		return text.Invalid(field, text.TooMany, n, maxLabels)
	}
	for _, key := range keysOf(labels) {
		if err := checkLabel(field, key, labels[key]); err != nil {
			return err
		}
	}
	return nil
}

func checkLabel(field, key, value string) *logv1.Error {
	switch {
	case key == "":
		return text.Invalid(field, text.LabelKeyMissing)
	case value == HiddenValue:
		return text.Invalid(field, text.ValueHidden, key)
	case !isToken(key, maxLabel, labelRune):
		return text.Invalid(field, text.LabelInvalid, key)
	case value != "" && !isToken(value, maxLabel, labelRune):
		return text.Invalid(field, text.LabelInvalid, value)
	}
	return nil
}

// Annotations are for programs, so they may hold any text.
const (
	maxAnnotations     = 256
	maxAnnotationKey   = 255
	maxAnnotationBytes = 256 << 10 // of all values
)

// The annotations of all that a deploy creates. Only admins may set them: see package access.
const (
	// RecordAnnotation has a rollout.Record as JSON.
	RecordAnnotation = "blixard/deploy"
	// BaselineAnnotation has hashes of the local files that a deploy has copied into a volume. Only admins read
	// it, because a hash confirms the guess of a short file, such as a password.
	BaselineAnnotation = "blixard/baseline"
	// ContainerAnnotation has the part of that record in which a container differs from its pod.
	ContainerAnnotation = "blixard/container"
)

// ValidateAnnotations checks the annotations of a resource. Their keys are visible ASCII, like those of Docker's labels.
func ValidateAnnotations(field string, annotations map[string]string) *logv1.Error {
	if n := len(annotations); n > maxAnnotations {
		return text.Invalid(field, text.TooManyAnnotations, n)
	}

	size := 0
	for _, key := range keysOf(annotations) {
		if key == "" {
			return text.Invalid(field, text.LabelKeyMissing)
		}
		if !isToken(key, maxAnnotationKey, visibleRune) {
			return text.Invalid(field, text.AnnotationKeyInvalid, key)
		}
		if isHiddenAnnotation(key, annotations[key]) {
			return text.Invalid(field, text.ValueHidden, key)
		}
		size += len(annotations[key])
	}
	if size > maxAnnotationBytes {
		return text.Invalid(field, text.TextTooLong, size, maxAnnotationBytes)
	}
	return nil
}
