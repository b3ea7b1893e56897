package blixardv1

// MembersOf returns a new list of some VMs, in which each pod is replaced by its containers.
func MembersOf(vms ...*VM) (members []*VM) {
	for _, vm := range vms {
		if len(vm.GetContainers()) == 0 {
			members = append(members, vm)
		}
		members = append(members, vm.GetContainers()...)
	}
	return members
}
