package vmspec

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// HiddenValue is what a caller reads in place of a text that its role may not read. No spec, label or annotation may have
// this value, so that writing back such an answer can't replace a password.
const HiddenValue = "(hidden)"

// CheckNothingHidden returns an error for the first field in a spec that has HiddenValue, at any depth.
func CheckNothingHidden(spec *blixardv1.VMSpec) *logv1.Error {
	err := checkMessageNotHidden(spec.ProtoReflect())
	if err != nil {
		err.Field = "spec." + err.Field
	}
	return err
}

func checkMessageNotHidden(m protoreflect.Message) *logv1.Error {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		mayHaveText := field.Kind() == protoreflect.StringKind || field.Kind() == protoreflect.MessageKind
		if !mayHaveText || !m.Has(field) {
			continue
		}
		if err := checkFieldNotHidden(field, m.Get(field)); err != nil {
			return err
		}
	}
	return nil
}

func checkFieldNotHidden(field protoreflect.FieldDescriptor, value protoreflect.Value) *logv1.Error {
	name := string(field.Name())
	switch {
	case field.IsMap():
		var hidden []string
		for key, entry := range value.Map().Range { // any order: the smallest key is chosen
			if entry.String() == HiddenValue {
				hidden = append(hidden, key.String())
			}
		}
		if len(hidden) > 0 {
			return text.Invalid(name, text.ValueHidden, slices.Min(hidden))
		}
	case field.IsList():
		for i := range value.List().Len() {
			if err := checkValueNotHidden(field, value.List().Get(i)); err != nil {
				err.Field = fmt.Sprintf("%s[%d]%s", name, i, err.Field)
				return err
			}
		}
	default:
		if err := checkValueNotHidden(field, value); err != nil {
			err.Field = name + err.Field
			return err
		}
	}
	return nil
}

// checkValueNotHidden checks a string or a message of a field. The error has the path below that value.
func checkValueNotHidden(field protoreflect.FieldDescriptor, value protoreflect.Value) *logv1.Error {
	if field.Kind() == protoreflect.StringKind {
		if value.String() == HiddenValue {
			return text.Invalid("", text.ValueHidden, "the field")
		}
		return nil
	}

	err := checkMessageNotHidden(value.Message())
	if err != nil {
		err.Field = "." + err.Field
	}
	return err
}

// isHiddenAnnotation reports whether an annotation is hidden. The record of a deploy is JSON, of which parts are hidden.
func isHiddenAnnotation(key, value string) bool {
	return value == HiddenValue || (key == RecordAnnotation && strings.Contains(value, strconv.Quote(HiddenValue)))
}
