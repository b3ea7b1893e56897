package record

import (
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// EncodeVM returns the bytes that are stored for a VM. If both specs have the same source, only the written one keeps it.
func EncodeVM(vm *logv1.VM) []byte { return encodeShortened(vm, vm.WrittenSpec) }

// encodeShortened is EncodeVM with written in place of the written spec.
func encodeShortened(vm *logv1.VM, written *blixardv1.VMSpec) []byte {
	short := logv1.Shallow(vm)
	short.WrittenSpec = written
	if hasSourceTwice(vm) {
		short.Spec = logv1.Shallow(vm.Spec)
		short.Spec.Source = nil
	}
	return logv1.Encode(short)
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

// DedupeSource lets both specs of a VM share their source if it is equal, as they do after ExpandVM. It changes vm.Spec.
func DedupeSource(vm *logv1.VM) {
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
	if d.CreatedVm == nil || proto.Unmarshal(d.CreatedVm, vm) != nil {
		return d.Response
	}
	vm.WrittenSpec = cmd.GetCreateVm().GetSpec()
	ExpandVM(vm)
	return &logv1.Response{Revision: d.Response.GetRevision(), Result: &logv1.Response_Vm{Vm: vm}}
}
