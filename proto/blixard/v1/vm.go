package blixardv1

// ContainersOf returns a new list of some VMs, in which each pod is replaced by its containers.
func ContainersOf(vms ...*VM) (containers []*VM) {
	for _, vm := range vms {
		if len(vm.GetContainers()) == 0 {
			containers = append(containers, vm)
		}
		containers = append(containers, vm.GetContainers()...)
	}
	return containers
}
