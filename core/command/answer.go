package command

import logv1 "github.com/blixard/blixard/proto/blixard/log/v1"

// ShortenAnswer returns the answer to a command in the form that the state remembers. The answer to a create
// loses the parts of its specs that the request has: a repeated request has them too. resp is not changed.
func ShortenAnswer(cmd *logv1.Command, resp *logv1.Response) *logv1.Response {
	return editCreated(cmd, resp, func(vm *logv1.VM, sent *logv1.VMSpec) {
		if logv1.Equal(vm.WrittenSpec, sent) {
			vm.WrittenSpec = nil
		}
		if logv1.Equal(&logv1.VMSpec{Source: vm.Spec.Source}, &logv1.VMSpec{Source: sent.Source}) {
			vm.Spec.Source = nil
		}
	})
}

// ExpandAnswer undoes ShortenAnswer, for a command with the same operation. resp is not changed.
func ExpandAnswer(cmd *logv1.Command, resp *logv1.Response) *logv1.Response {
	return editCreated(cmd, resp, func(vm *logv1.VM, sent *logv1.VMSpec) {
		if vm.WrittenSpec == nil {
			vm.WrittenSpec = sent
		}
		if vm.Spec.Source == nil {
			vm.Spec.Source = sent.Source
		}
	})
}

// editCreated returns a copy of the answer to a successful create, with an edited VM. Other answers are returned as they are.
func editCreated(cmd *logv1.Command, resp *logv1.Response, edit func(vm *logv1.VM, sent *logv1.VMSpec)) *logv1.Response {
	sent := cmd.GetCreateVm().GetSpec()
	if sent == nil || resp.GetVm().GetSpec() == nil {
		return resp
	}
	vm := logv1.Shallow(resp.GetVm())
	vm.Spec = logv1.Shallow(vm.Spec)
	edit(vm, sent)
	resp = logv1.Shallow(resp)
	resp.Result = &logv1.Response_Vm{Vm: vm}
	return resp
}
