package resource

import (
	"maps"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Secret returns a secret without its value. vms are the names of the VMs that use it.
func Secret(r *logv1.Secret, vms []string) *blixardv1.Secret {
	return &blixardv1.Secret{
		Name:        r.Name,
		Uid:         r.Uid,
		Labels:      r.Labels,
		Annotations: r.Annotations,
		Project:     r.Project,
		Revision:    r.Revision,
		CreateTime:  r.CreateTime,
		Status:      &blixardv1.SecretStatus{UpdateTime: r.UpdateTime, Vms: vms},
	}
}

// HideVariables replaces the values in each map named env of an answer with vmspec.HiddenValue, and removes
// vmspec.BaselineAnnotation from its volumes. The maps may belong to the state, so they are replaced and not changed.
func HideVariables(answer proto.Message) { hideVariables(answer.ProtoReflect(), true, nil) }

// HideVariablesOfAdmins is HideVariables for the resources in an answer that belong to a project or are guarded, and the specs that reach a host.
func HideVariablesOfAdmins(answer proto.Message, isGuarded func(proto.Message) bool) {
	hideVariables(answer.ProtoReflect(), false, isGuarded)
}

func hideVariables(m protoreflect.Message, hidesAll bool, isGuarded func(proto.Message) bool) {
	if owned, ok := m.Interface().(interface{ GetProject() string }); ok && owned.GetProject() != "" {
		hidesAll = true
	}
	switch message := m.Interface().(type) {
	case *blixardv1.VMSpec:
		hidesAll = hidesAll || vmspec.HasHostAccess(message)
	case *blixardv1.VM, *blixardv1.Snapshot:
		hidesAll = hidesAll || isGuarded(message)
	case *blixardv1.Volume:
		hideBaseline(message)
	}

	for _, field := range fieldsWithVariables(m.Descriptor()) {
		switch {
		case !m.Has(field):
			// An unset field has nothing to hide.
		case isVariables(field) && !hidesAll:
			// The caller may read these.
		case isVariables(field):
			hidden := m.NewField(field)
			m.Get(field).Map().Range(func(name protoreflect.MapKey, _ protoreflect.Value) bool {
				hidden.Map().Set(name, protoreflect.ValueOfString(vmspec.HiddenValue))
				return true
			})
			m.Set(field, hidden)
		case field.IsMap():
			m.Get(field).Map().Range(func(_ protoreflect.MapKey, v protoreflect.Value) bool {
				hideVariables(v.Message(), hidesAll, isGuarded)
				return true
			})
		case field.IsList():
			list := m.Get(field).List()
			for i := range list.Len() {
				hideVariables(list.Get(i).Message(), hidesAll, isGuarded)
			}
		default:
			hideVariables(m.Get(field).Message(), hidesAll, isGuarded)
		}
	}
}

// hideBaseline removes the hashes of a volume's files, which only a deploy needs.
func hideBaseline(volume *blixardv1.Volume) {
	if volume.Annotations[vmspec.BaselineAnnotation] == "" {
		return
	}
	volume.Annotations = maps.Clone(volume.Annotations)
	delete(volume.Annotations, vmspec.BaselineAnnotation)
}

func isVariables(f protoreflect.FieldDescriptor) bool { return f.IsMap() && f.Name() == "env" }

// variableFields caches fieldsWithVariables, so that a list of thousands of VMs is not searched field by field.
var variableFields sync.Map

// fieldsWithVariables returns the fields of a message that are variables, or lead to some.
func fieldsWithVariables(m protoreflect.MessageDescriptor) []protoreflect.FieldDescriptor {
	if cached, ok := variableFields.Load(m); ok {
		return cached.([]protoreflect.FieldDescriptor)
	}

	var list []protoreflect.FieldDescriptor
	for i := range m.Fields().Len() {
		if f := m.Fields().Get(i); leadsToVariables(f, map[protoreflect.FullName]bool{}) {
			list = append(list, f)
		}
	}
	variableFields.Store(m, list)
	return list
}

// leadsToVariables reports whether a field has variables or volumes at any depth. seen ends the search in recursive types.
func leadsToVariables(f protoreflect.FieldDescriptor, seen map[protoreflect.FullName]bool) bool {
	if isVariables(f) {
		return true
	}
	m := f.Message()
	if m == nil || seen[m.FullName()] {
		return false
	}
	if m == (&blixardv1.Volume{}).ProtoReflect().Descriptor() {
		return true
	}

	seen[m.FullName()] = true
	for i := range m.Fields().Len() {
		if leadsToVariables(m.Fields().Get(i), seen) {
			return true
		}
	}
	return false
}
