package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// A pod has an order for each container of its newest spec. The orders outlast instances, so a failover starts no
// stopped container, and repeats no finished run. An order is shared with the stored record, and is replaced as a whole.

// ordersFor returns an order for each container of a spec: its earlier one, or else a first run. The new containers
// among stopped wait for a start.
func ordersFor(spec *blixardv1.VMSpec, earlier []*logv1.ContainerOrder, stopped []string) (orders []*logv1.ContainerOrder) {
	for _, container := range bootspec.PodContainers(spec) {
		order := record.Named(earlier, container.Name)
		if order == nil {
			order = &logv1.ContainerOrder{Name: container.Name, RunGeneration: 1, Stopped: slices.Contains(stopped, container.Name)}
		}
		orders = append(orders, order)
	}
	return orders
}

// assignedOrders returns Assignment.container_orders. The guest of a snapshot has followed the orders of that time. The VM
// gets those only when the revert is done, because it may be cancelled.
func (s *State) assignedOrders(vm *logv1.VM) []*logv1.ContainerOrder {
	if !isReverting(vm) {
		return vm.ContainerOrders
	}
	return ordersFor(vm.Spec, s.Snapshot(vm.Restore.Name).GetContainerOrders(), nil)
}

func isReverting(vm *logv1.VM) bool { return vm.Restore != nil && !vm.Restore.Clone }

// awaitsNewestSpec reports whether an instance with a generation of the spec is to restart with another one.
func awaitsNewestSpec(vm *logv1.VM, running uint32) bool {
	return vm.RestartWhenBuilt && running != vm.SpecGeneration
}

// restoredOrders returns the orders for the containers of a backup. A repository is not trusted, and its numbers may be
// those of another cluster, so only their meaning is taken over.
func restoredOrders(vm *logv1.VM, saved []*logv1.ContainerOrder) (orders []*logv1.ContainerOrder) {
	for _, present := range vm.ContainerOrders {
		was := record.Named(saved, present.Name)
		order := &logv1.ContainerOrder{Name: present.Name, RunGeneration: present.RunGeneration + 1, Stopped: was.GetStopped()}
		if record.IsRunFinished(was) {
			mark.Reach("pods: a backup with a finished job is restored")
			order.FinishedRun = order.RunGeneration
			order.ExitCode = was.ExitCode
		}
		orders = append(orders, order)
	}
	return orders
}

// checkStoppedContainers refuses a request that wants to keep a container stopped which its spec lacks.
func checkStoppedContainers(spec *blixardv1.VMSpec, names []string) *logv1.Response {
	for _, name := range names {
		if vmspec.ContainerNamed(spec, name) == nil {
			return &logv1.Response{Error: text.Invalid("stopped_containers", text.ContainerUnknown, name)}
		}
	}
	return nil
}

// checkAwaitClient refuses a start that would let a pod wait for a client.
func checkAwaitClient(spec *blixardv1.VMSpec, awaitClient bool) *logv1.Response {
	if awaitClient && bootspec.IsPod(spec) {
		return &logv1.Response{Error: text.Invalid("await_client", text.PodAwaitsNoClient)}
	}
	return nil
}

func isToRun(order *logv1.ContainerOrder) bool { return !order.Stopped && !record.IsRunFinished(order) }

// nextRun returns the order with which a container starts or restarts. It keeps the finished run, which an instance that
// awaits its restart must not repeat.
func (tx *tx) nextRun(order *logv1.ContainerOrder, stopGraceMs *uint32) *logv1.ContainerOrder {
	order = clone(order)
	order.Stopped = false
	order.RunGeneration++
	order.StartRevision = tx.index
	order.StopGraceMs = record.LimitGrace(stopGraceMs)
	return order
}

func stopOrder(order *logv1.ContainerOrder, stopGraceMs *uint32) *logv1.ContainerOrder {
	order = clone(order)
	order.Stopped = true
	order.StopGraceMs = record.LimitGrace(stopGraceMs)
	return order
}

// rerunFinished lets the finished containers of an updated pod run again when it restarts. A job such as the migration
// of a database belongs to the new spec.
func (tx *tx) rerunFinished(vm *logv1.VM) {
	for i, order := range vm.ContainerOrders {
		// A job that still runs gets a new run too, because it may finish with the old spec before the restart.
		if !order.Stopped {
			vm.ContainerOrders[i] = tx.nextRun(order, nil)
		}
	}
}

// splitPower returns the orders that the containers of a VM have after a request, and what the request means for the
// VM itself, which may be nothing.
func (tx *tx) splitPower(vm *logv1.VM, op *logv1.PowerOp) (orders []*logv1.ContainerOrder, ofVM *logv1.PowerOp) {
	orders = slices.Clone(vm.ContainerOrders)
	if op.Container == "" {
		// A stop and a start of the whole pod leave each container as it was, unless nothing would run then.
		startsAll := op.Restart || (op.Run && !slices.ContainsFunc(orders, isToRun))
		if startsAll {
			for i, order := range orders {
				orders[i] = tx.nextRun(order, op.StopGraceMs)
			}
		}
		return orders, op
	}

	pidOwner := vmspec.ContainerNamed(vm.Spec, op.Container).PidOf
	for i, order := range orders {
		switch {
		case order.Name == op.Container:
			orders[i] = tx.orderAfterPower(record.Container(vm, order.Name), order, op)
		case order.Name == pidOwner && op.Run: // its processes are visible only while it runs
			orders[i] = tx.orderAfterPower(record.Container(vm, order.Name), order, &logv1.PowerOp{Run: true})
		case op.Run && !vm.Run && isToRun(order): // the VM starts for the named container alone
			mark.Reach("pods: a stopped pod starts for one container")
			orders[i] = stopOrder(order, nil)
		}
	}

	if !op.Run && slices.ContainsFunc(orders, isToRun) {
		return orders, nil
	}
	ofVM = clone(op)
	ofVM.Restart = false
	return orders, ofVM
}

// orderAfterPower returns the order of a container after a request that names it. An order that stays is not copied.
func (tx *tx) orderAfterPower(container *logv1.VM, order *logv1.ContainerOrder, op *logv1.PowerOp) *logv1.ContainerOrder {
	if !op.Run {
		if order.Stopped && op.StopGraceMs == nil {
			return order
		}
		return stopOrder(order, op.StopGraceMs)
	}

	if op.Restart || !container.Run || record.HasEnded(container) {
		return tx.nextRun(order, op.StopGraceMs)
	}
	return order
}

// orderContainers stores the orders of a request that neither starts nor stops the VM.
func (tx *tx) orderContainers(vm *logv1.VM, orders []*logv1.ContainerOrder, op *logv1.PowerOp) *logv1.Response {
	if slices.Equal(orders, vm.ContainerOrders) {
		return vmResponse(vm)
	}
	if vm.Paused {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.PodPaused, vm.Name)
	}

	vm = copyVM(vm)
	vm.ContainerOrders = orders
	tx.addPowerEvent(vm, op)
	if vm.Placement == nil {
		tx.putRecord(vmKey(vm.Name), vm)
	} else {
		tx.putAssignment(vm, copyNode(tx.Node(vm.Placement.NodeId)))
	}
	return vmResponse(vm)
}

// addContainerEvent adds an event about a member to those of its VM.
func (tx *tx) addContainerEvent(kind vocab.EventType, container *logv1.VM, node *logv1.Node, message string) {
	name, containerName := bootspec.SplitName(container.Name)
	if containerName != "" {
		message = text.AboutContainer.With(containerName, message)
	}
	tx.addEvent(kind, name, node.Name, message)
}
