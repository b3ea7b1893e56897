package vmm

import (
	"cmp"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// The host supervises the containers of a pod as it does VMs, and the guest's agent executes its actions:
//
//	DesiredContainer (from the cluster) ──►┐
//	                                     ├─► container ──► StartContainer, StopContainer ──► the agent
//	ContainerReport (from the agent)  ──►┘       └───────► ContainerStatus (to the cluster)
//
// The agent starts nothing by itself, but it keeps the numbers of each container's newest start. So a restarted daemon,
// the target of a live move and a restored snapshot all continue from the agent's report.

// Pod describes a live instance that has containers. A value is never modified.
type Pod struct {
	// Spec and Interfaces come from the assignment that started the instance.
	Spec       *blixardv1.VMSpec
	Interfaces []*logv1.InterfaceConfig
	// Containers has one report for each container of Spec, in that order. The list is nil until the agent has responded
	// to this daemon.
	Containers []ContainerReport
}

// ContainerStart identifies one start of a container.
type ContainerStart struct {
	// Attempt counts the starts since the guest has booted, from 1.
	Attempt uint32
	// RunGeneration comes from the DesiredContainer.
	RunGeneration uint32
	// Restarts counts the starts of that run generation that followed a failure.
	Restarts uint32
}

// ContainerReport is the state of a container's newest start, or zero before the first. A guest can report anything,
// which affects only its own containers.
type ContainerReport struct {
	ContainerStart
	// Ready is set while the program runs.
	Ready bool
	// AskedToStop is set if a StopContainer or a Stop has reached the attempt before its exit.
	AskedToStop bool
	// Exit is set once the attempt has ended, and all that it has written is durable.
	Exit *Exit
}

// IsAlive reports whether the container was started, and has not ended.
func (r ContainerReport) IsAlive() bool { return r.Attempt != 0 && r.Exit == nil }

// agentCheck is the health check of each pod. Without its agent, no container can be restarted or stopped, so the whole
// VM is restarted after three minutes.
var agentCheck = &blixardv1.Health{
	Probe:              &blixardv1.Health_Agent{Agent: &blixardv1.AgentProbe{}},
	StartPeriod:        blixardv1.Milliseconds(bootTimeout / milli),
	Interval:           blixardv1.Milliseconds(15_000),
	Timeout:            blixardv1.Milliseconds(15_000),
	HealthyThreshold:   1,
	UnhealthyThreshold: 12,
}

// observePod passes the report of a live instance to its containers. u.Seen is still the previous report.
func (u *Unit) observePod(now int64, r Report) {
	if r.Pod == nil {
		return
	}
	if u.Seen.Pod == nil || u.Seen.Instance != r.Instance {
		u.containers = u.newContainers(r.Pod)
	}

	isPoweringOff := u.stopDeadline != 0 || r.Shutdown
	for i, report := range r.Pod.Containers {
		u.containers[i].observe(now, report, isPoweringOff)
	}
}

// newContainers returns the containers of a new instance.
func (u *Unit) newContainers(pod *Pod) (list []*container) {
	containers := bootspec.Containers(pod.Spec)
	interfaces := map[string][]*logv1.InterfaceConfig{}
	for _, started := range containers {
		if end := started.FirstInterface + len(started.Spec.Interfaces); end <= len(pod.Interfaces) {
			interfaces[started.Name] = pod.Interfaces[started.FirstInterface:end]
		}
	}

	for _, started := range containers {
		networkOwner := cmp.Or(started.PodEntry.NetworkOf, started.Name)
		next := &container{
			started:       started,
			ownInterfaces: interfaces[started.Name],
			check:         resolveProbe(started.Spec.Health, interfaces[networkOwner]),
		}
		next.workload = workload{unit: u, name: started.Name, subject: next}
		if previous := u.containerNamed(started.Name); previous != nil {
			next.replica = previous.replica.forNextInstance()
		}
		list = append(list, next)
	}
	return list
}

func (u *Unit) containerNamed(name string) *container {
	for _, container := range u.containers {
		if container.name == name {
			return container
		}
	}
	return nil
}

// planContainers returns the next action for a container of a VM that is to keep running, or nil.
func (u *Unit) planContainers(now int64, c Context) *Action {
	for _, container := range u.containers {
		container.expireTimers(now)
	}
	for _, container := range u.containers {
		if action := container.plan(now, c); action != nil {
			return action
		}
	}
	return nil
}

// addContainers adds the containers of a live pod to its observation.
func (u *Unit) addContainers(o *logv1.Observation) {
	if u.Seen.Pod == nil || !u.isCurrent() {
		return
	}

	// The health of a pod is that of its containers, and not the result of agentCheck.
	o.Health = logv1.HealthState_HEALTH_STATE_UNSPECIFIED
	o.HealthMessage = ""
	for _, container := range u.containers {
		o.Containers = append(o.Containers, container.status())
	}
}
