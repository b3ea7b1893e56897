package resource

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// The spec of the public API differs from that of the records in three ways:
//   - Sizes are in bytes and times are durations. Records have MiB and milliseconds.
//   - Interfaces and shares of NixOS VMs are where those of other VMs are.
//   - Labels are beside the spec.
//
// All other fields are converted by their names.

// renamed has the public names of fields that differ by more than their unit.
var renamed = map[protoreflect.FullName]protoreflect.Name{
	"blixard.log.v1.VMSpec.container": "image",
	"blixard.log.v1.VMSpec.image":     "boot",
	"blixard.log.v1.VMSpec.networks":  "interfaces",
	"blixard.log.v1.VMSpec.restart":   "restart_policy",
	"blixard.log.v1.Nixos.volumes":    "disks",
	"blixard.log.v1.Artifact.size":    "size_bytes",
	"blixard.log.v1.Tap.id":           "name",
}

var (
	recordSpec = (&logv1.VMSpec{}).ProtoReflect().Descriptor()
	publicSpec = (&blixardv1.VMSpec{}).ProtoReflect().Descriptor()
	// twins has the field of a record for each field of the public spec.
	twins = pairFields(fieldPairs{}, recordSpec, publicSpec)
)

type fieldPairs map[protoreflect.FieldDescriptor]protoreflect.FieldDescriptor

func pairFields(twins fieldPairs, record, public protoreflect.MessageDescriptor) fieldPairs {
	for i := range record.Fields().Len() {
		r := record.Fields().Get(i)
		p := public.Fields().ByName(publicName(r))
		if p == nil || twins[p] != nil {
			continue
		}
		twins[p] = r
		if r.Message() != nil && !r.IsMap() {
			pairFields(twins, r.Message(), p.Message())
		}
	}
	return twins
}

func publicName(f protoreflect.FieldDescriptor) protoreflect.Name {
	if name := renamed[f.FullName()]; name != "" {
		return name
	}
	name := string(f.Name())
	if rest, ok := strings.CutSuffix(name, "_mib"); ok {
		return protoreflect.Name(rest + "_bytes")
	}
	return protoreflect.Name(strings.TrimSuffix(name, "_ms"))
}

// SpecRecord converts the spec of a request, or the part of one that an update changes. nixos is
// true if the updated VM runs NixOS.
func SpecRecord(s *blixardv1.VMSpec, nixos bool) (*logv1.VMSpec, *logv1.Error) {
	if s == nil {
		return nil, nil
	}
	out := &logv1.VMSpec{}
	if err := copyFields(out.ProtoReflect(), s.ProtoReflect(), "spec"); err != nil {
		return nil, err
	}
	if s.GetNixos() == nil && (!nixos || s.Source != nil) {
		for i, n := range s.Interfaces {
			switch field := fmt.Sprintf("spec.interfaces[%d]", i); {
			case n.GetTap() != nil:
				return nil, vmspec.Invalid(field+".tap", "only NixOS VMs have interfaces of the host", "use a network")
			case n.GetUser() != nil:
				return nil, vmspec.Invalid(field+".user", "only NixOS VMs have a user network", "remove user: the interface is then on the network default")
			}
		}
		return out, nil
	}
	return out, nixosRecord(out, s)
}

// ValidateVM returns the first error that a cluster finds in a VM without reading its state, or nil.
// Clients call it to fail early.
func ValidateVM(name string, labels map[string]string, s *blixardv1.VMSpec) *blixardv1.Error {
	record, err := SpecRecord(s, false)
	if err != nil {
		return &blixardv1.Error{Field: err.Field, Message: err.Message, Advice: err.Advice}
	}
	if err := cmp.Or(vmspec.ValidateVM(name, record), vmspec.ValidateLabels("labels", labels)); err != nil {
		return &blixardv1.Error{Field: PublicPath(err.Field), Message: err.Message, Advice: err.Advice}
	}
	return nil
}

// ValidateResource is ValidateVM for a volume, a network or a secret. Without a spec, it checks the other arguments.
func ValidateResource(name string, labels, annotations map[string]string, spec any) *blixardv1.Error {
	err := cmp.Or(vmspec.ValidateName(name), vmspec.ValidateLabels("labels", labels), vmspec.ValidateAnnotations("annotations", annotations))
	switch s := spec.(type) {
	case *blixardv1.VolumeSpec:
		err = cmp.Or(err, vmspec.ValidateVolume(name, &logv1.VolumeSpec{SizeMib: s.SizeBytes / mib, Format: logv1.VolumeFormat(s.Format), Copies: s.Copies}))
		if s.SizeBytes%mib != 0 {
			return &blixardv1.Error{Field: "spec.size_bytes", Message: "the size is not a multiple of 1 MiB", Advice: "use MiB or GiB"}
		}
	case *blixardv1.NetworkSpec:
		err = cmp.Or(err, vmspec.ValidateNetwork(name, NetworkSpecRecord(s)))
	case *blixardv1.SecretSpec:
		err = cmp.Or(err, vmspec.ValidateSecret(name, len(s.Value)))
	}
	if err == nil {
		return nil
	}
	return &blixardv1.Error{Field: PublicPath(err.Field), Message: err.Message, Advice: err.Advice}
}

// nixosRecord moves the interfaces, shares and disks of a NixOS VM into the record's Nixos message.
func nixosRecord(out *logv1.VMSpec, s *blixardv1.VMSpec) *logv1.Error {
	n := out.GetNixos()
	if n == nil {
		if len(s.Interfaces)+len(s.Shares) == 0 {
			return nil
		}
		n = &logv1.Nixos{}
		out.Source = &logv1.VMSpec_Nixos{Nixos: n}
	}
	networks := out.Networks
	n.Shares, out.Shares, out.Networks = out.Shares, nil, nil
	for i, p := range s.Interfaces {
		if p.GetTap() == nil && p.GetUser() == nil {
			out.Networks = append(out.Networks, networks[i])
			continue
		}
		network := &logv1.Network{}
		switch k := p.Kind.(type) {
		case *blixardv1.Interface_Tap:
			network.Kind = &logv1.Network_Tap{Tap: &logv1.Tap{Id: k.Tap.Name, Bridge: k.Tap.Bridge, Mac: p.Mac}}
		case *blixardv1.Interface_User:
			network.Kind = &logv1.Network_User{User: &logv1.UserNetwork{Mac: p.Mac}}
		}
		if !proto.Equal(nixosInterface(network), p) {
			return vmspec.Invalid(fmt.Sprintf("spec.interfaces[%d]", i),
				"a tap or user interface of a NixOS VM has only a mac", "remove the other fields, or use a network")
		}
		n.Networks = append(n.Networks, network)
	}
	for i, d := range s.GetNixos().GetDisks() {
		at := fmt.Sprintf("spec.nixos.disks[%d]", i)
		if d.SizeBytes%mib != 0 {
			return notWholeMiB(at+".size_bytes", d.SizeBytes)
		}
		v := &logv1.Volume{Kind: &logv1.Volume_Data{Data: &logv1.DataVolume{
			Path: d.Path, SizeMib: d.SizeBytes / mib, ReadOnly: d.ReadOnly, MountPoint: d.MountPoint}}}
		if d.MountPoint == "/" {
			if d.Path != "" || d.ReadOnly {
				return vmspec.Invalid(at, "the disk that is mounted at / has a path or is read-only", "remove path and read_only")
			}
			v.Kind = &logv1.Volume_Root{Root: &logv1.RootVolume{SizeMib: d.SizeBytes / mib}}
		}
		n.Volumes = append(n.Volumes, v)
	}
	return nil
}

func notWholeMiB(field string, bytes uint64) *logv1.Error {
	return vmspec.Invalid(field, fmt.Sprintf("%d bytes are not a multiple of 1 MiB", bytes), fmt.Sprintf("use %d MiB", bytes/mib+1))
}

// copyFields sets the fields of a record's message to those of the public one at a path.
func copyFields(to, from protoreflect.Message, path string) (refusal *logv1.Error) {
	from.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		t, at := twins[f], path+"."+string(f.Name())
		switch {
		case t == nil || t.FullName() == "blixard.log.v1.Nixos.volumes": // nixosRecord converts them
		case f.IsMap():
			entries := to.Mutable(t).Map()
			v.Map().Range(func(k protoreflect.MapKey, v protoreflect.Value) bool {
				entries.Set(k, v)
				return true
			})
		case f.IsList():
			list := to.Mutable(t).List()
			for i := 0; i < v.List().Len() && refusal == nil; i++ {
				if f.Message() == nil {
					list.Append(v.List().Get(i))
				} else {
					refusal = copyFields(list.AppendMutable().Message(), v.List().Get(i).Message(), fmt.Sprintf("%s[%d]", at, i))
				}
			}
		case t.Message() != nil:
			refusal = copyFields(to.Mutable(t).Message(), v.Message(), at)
		default:
			if v, refusal = inUnitOf(t, v, at); refusal == nil {
				to.Set(t, v)
			}
		}
		return refusal == nil
	})
	return refusal
}

// inUnitOf converts bytes to MiB, and durations to milliseconds.
func inUnitOf(t protoreflect.FieldDescriptor, v protoreflect.Value, path string) (protoreflect.Value, *logv1.Error) {
	switch {
	case strings.HasSuffix(string(t.Name()), "_mib"):
		if v.Uint()%mib != 0 {
			return v, notWholeMiB(path, v.Uint())
		}
		return protoreflect.ValueOfUint64(v.Uint() / mib), nil
	case strings.HasSuffix(string(t.Name()), "_ms"):
		d := v.Message().Interface().(*durationpb.Duration)
		ms := d.AsDuration() / time.Millisecond
		if d.AsDuration() == 0 { // a record would take it for the default
			return v, vmspec.Invalid(path, "the duration is 0", "use at least 1ms, or remove the field to get its default")
		}
		if !d.IsValid() || d.AsDuration()%time.Millisecond != 0 || ms < 0 || ms >= 1<<32 {
			return v, vmspec.Invalid(path, fmt.Sprintf("%s is out of range or has a fraction of a millisecond", d.AsDuration()), "use a duration such as 10s")
		}
		return protoreflect.ValueOfUint32(uint32(ms)), nil
	}
	return v, nil
}

// RecordPath converts a path in an update mask, such as memory_bytes or boot.disks, and reports
// whether the field exists.
func RecordPath(path string, nixos bool) (string, bool) {
	if path == "*" {
		return path, true
	}
	var out []string
	for m := publicSpec; path != ""; {
		name, rest, _ := strings.Cut(path, ".")
		f := m.Fields().ByName(protoreflect.Name(name))
		if f == nil {
			f = m.Fields().ByJSONName(name)
		}
		if f == nil || twins[f] == nil {
			return "", false
		}
		if nixos && m == publicSpec && (f.Name() == "interfaces" || f.Name() == "shares") {
			out = append(out, "nixos")
		}
		out, path = append(out, string(twins[f].Name())), rest
		switch {
		case f.IsMap() && rest != "":
			return strings.Join(append(out, rest), "."), true
		case rest != "" && (f.IsList() || twins[f].Message() == nil):
			return "", false
		}
		m = f.Message()
	}
	return strings.Join(out, "."), len(out) > 0
}

// PublicPath returns the name that a field of a record's spec, such as spec.memory_mib, has in the
// public API.
func PublicPath(field string) string {
	if field == "size_mib" || field == "spec.size_mib" { // of a volume
		return strings.TrimSuffix(field, "mib") + "bytes"
	}
	rest, ok := strings.CutPrefix(field, "spec.")
	if !ok {
		return field
	}
	out := "spec"
	for m := recordSpec; rest != ""; {
		part, more, _ := strings.Cut(rest, ".")
		name, index, _ := strings.Cut(part, "[")
		f := m.Fields().ByName(protoreflect.Name(name))
		if f == nil {
			return out + "." + rest
		}
		part = string(publicName(f))
		if index != "" {
			part += "[" + index
		}
		switch {
		case f.FullName() == "blixard.log.v1.Nixos.networks" || f.FullName() == "blixard.log.v1.Nixos.shares":
			out = "spec." + strings.Replace(part, "networks", "interfaces", 1)
		case m.Name() == "Volume" || m.Name() == "Network" && strings.HasSuffix(more, "mac"): // the public API has no nested message here
		default:
			out += "." + part
		}
		if rest = more; f.Message() == nil || f.IsMap() {
			break
		}
		m = f.Message()
	}
	if rest != "" {
		out += "." + rest
	}
	return out
}
