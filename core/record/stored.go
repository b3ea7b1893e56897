package record

import (
	"google.golang.org/protobuf/encoding/protowire"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// EncodeVM returns the bytes that are stored for a VM. If both specs have the same source, only the written one keeps it.
func EncodeVM(vm *logv1.VM) []byte { return encodeShortened(vm, vm.WrittenSpec) }

// encodeShortened is EncodeVM with written in place of the written spec.
func encodeShortened(vm *logv1.VM, written *blixardv1.VMSpec) []byte {
	var short logv1.VM
	vm.CopyInto(&short)
	short.WrittenSpec = written

	// logv1.Encode takes an interface, and would move the copy to the heap.
	if !hasSourceTwice(vm) {
		encoded := make([]byte, short.SizeWire())
		short.WriteWire(encoded, len(encoded))
		return encoded
	}

	var spec blixardv1.VMSpec
	vm.Spec.CopyInto(&spec)
	spec.Source = nil
	return encodeWithSpec(&short, &spec)
}

// encodeWithSpec returns the encoding of vm with another spec, and changes vm. To set the field instead would move
// spec to the heap.
func encodeWithSpec(vm *logv1.VM, spec *blixardv1.VMSpec) []byte {
	// Fields are in the order of their numbers, and only these two precede the spec.
	const specField = 3
	before := logv1.VM{Name: vm.Name, Uid: vm.Uid}
	after := vm
	after.Name = ""
	after.Uid = ""
	after.Spec = nil

	specStart := before.SizeWire()
	specBytes := spec.SizeWire()
	specEnd := specStart + protowire.SizeTag(specField) + protowire.SizeBytes(specBytes)
	encoded := make([]byte, specEnd+after.SizeWire())

	before.WriteWire(encoded, specStart)
	withTag := protowire.AppendTag(encoded[:specStart], specField, protowire.BytesType)
	protowire.AppendVarint(withTag, uint64(specBytes))
	spec.WriteWire(encoded, specEnd)
	after.WriteWire(encoded, len(encoded))
	return encoded
}

func hasSourceTwice(vm *logv1.VM) bool {
	written := vm.GetWrittenSpec()
	resolved := vm.GetSpec()
	switch written.GetSource().(type) {
	case *blixardv1.VMSpec_Boot:
		return logv1.Equal(written.GetBoot(), resolved.GetBoot())
	case *blixardv1.VMSpec_Process:
		return logv1.Equal(written.GetProcess(), resolved.GetProcess())
	case *blixardv1.VMSpec_Nixos:
		return logv1.Equal(written.GetNixos(), resolved.GetNixos())
	case *blixardv1.VMSpec_Flake:
		return logv1.Equal(written.GetFlake(), resolved.GetFlake())
	}
	return false // a container image is resolved
}

// ShareSource lets both specs of a VM share their source if it is equal, as they do after ExpandVM. It changes vm.Spec.
func ShareSource(vm *logv1.VM) {
	if hasSourceTwice(vm) {
		vm.Spec.Source = vm.WrittenSpec.Source
	}
}

// ExpandVM restores the source that EncodeVM has left out, and changes its argument.
func ExpandVM(vm *logv1.VM) {
	if vm.Spec != nil && vm.Spec.Source == nil {
		vm.Spec.Source = vm.WrittenSpec.GetSource()
	}
}

// NewAnswer returns the record that remembers the answer to a command. The VM of a create loses its
// written spec, because a repeated request has that too. The rest is encoded, and so uses less memory.
func NewAnswer(cmd *logv1.Command, resp *logv1.Response) *logv1.DedupeRecord {
	sent := cmd.GetCreateVm().GetSpec()
	if sent == nil || !logv1.Equal(sent, resp.GetVm().GetWrittenSpec()) {
		return &logv1.DedupeRecord{Response: resp}
	}

	created := encodeShortened(resp.GetVm(), nil)
	return &logv1.DedupeRecord{Response: &logv1.Response{Revision: resp.Revision}, CreatedVm: created}
}

// AnswerOf returns the answer that NewAnswer got, for a command with the same operation.
func AnswerOf(d *logv1.DedupeRecord, cmd *logv1.Command) *logv1.Response {
	vm := &logv1.VM{}
	if d.CreatedVm == nil || logv1.Decode(d.CreatedVm, vm) != nil {
		return d.Response
	}
	vm.WrittenSpec = cmd.GetCreateVm().GetSpec()
	ExpandVM(vm)
	return &logv1.Response{Revision: d.Response.GetRevision(), Result: &logv1.Response_Vm{Vm: vm}}
}
