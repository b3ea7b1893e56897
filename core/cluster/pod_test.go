package cluster

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// podContainer returns a container with the image web.
func podContainer(name string, changes ...fields) *blixardv1.Container {
	return edited(&blixardv1.Container{Name: name, Source: imageSource("web")}, changes...)
}

func imageSource(reference string) *blixardv1.Container_Image {
	return &blixardv1.Container_Image{Image: &blixardv1.ContainerImage{Reference: reference, SizeBytes: 100 << 20}}
}

func podSpec(containers ...*blixardv1.Container) *blixardv1.VMSpec {
	return &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Pod{Pod: &blixardv1.Pod{Containers: containers}}}
}

func replicaOf(service string, ports ...*blixardv1.PortForward) fields {
	return fields{"Service": service, "Interfaces": publishedSpec(ports...).Interfaces}
}

var asFinished = fields{"Phase": vmStopped, "Reason": "Exited", "Finished": true}

// observePod reports that each container of the VM pod serves with its newest run, apart from some changes by name.
func (s *scene) observePod(changes map[string]fields) {
	var list []*logv1.ContainerStatus
	for _, desired := range s.VM("pod").DesiredContainers {
		status := &logv1.ContainerStatus{Name: desired.Name, Phase: vmRunning, Attempt: 1, RunGeneration: desired.RunGeneration}
		list = append(list, edited(status, asServing, changes[desired.Name]))
	}
	s.observe("pod", fields{"Containers": list})
}

func (s *scene) container(name string) *logv1.VM { return record.Container(s.VM("pod"), name) }

// wantToRun checks which containers the host of the VM pod is to run.
func (s *scene) wantToRun(want ...string) {
	s.t.Helper()
	assigned := s.assigned(s.VM("pod").Placement.Node, "pod")
	var names []string
	for _, desired := range assigned.DesiredContainers {
		if assigned.Run && isToRun(desired) {
			names = append(names, desired.Name)
		}
	}
	wantValues(s.t, names, want...)
}

// podScene has a pod in which web and cron run, and job has finished.
func podScene(t *testing.T, volumePaths ...string) *scene {
	s := containerScene(t, volumePaths...)
	s.addVM("pod", podSpec(podContainer("web", replicaOf("web", tcpPort(8080))), podContainer("cron"), podContainer("job")))
	s.observePod(map[string]fields{"job": asFinished})
	return s
}

func TestPodRunsWhileAnyContainerShould(t *testing.T) {
	s := podScene(t)
	s.accept(&logv1.PowerOp{Name: "pod", Container: "cron"})
	s.wantToRun("web")
	s.accept(&logv1.PowerOp{Name: "pod", Container: "web"})
	s.wantVM("pod", fields{"Run": false})

	s.accept(&logv1.PowerOp{Name: "pod", Run: true})
	s.wantToRun("web", "cron", "job")
	s.stopVM("pod")
	s.accept(&logv1.PowerOp{Name: "pod", Container: "cron", Run: true})
	s.wantToRun("cron")
}

func TestOnlyRestartOfPodStartsAllContainers(t *testing.T) {
	s := podScene(t)
	s.accept(&logv1.PowerOp{Name: "pod", Container: "cron"})
	s.stopVM("pod")
	s.accept(&logv1.PowerOp{Name: "pod", Run: true})
	s.wantToRun("web")

	s.accept(&logv1.PowerOp{Name: "pod", Run: true, Restart: true})
	s.wantToRun("web", "cron", "job")
}

func TestRestartThatKeepsContainersRepeatsNoJob(t *testing.T) {
	s := podScene(t)
	restart := &logv1.PowerOp{Name: "pod", Run: true, Restart: true, KeepContainers: true}
	s.accept(restart)
	s.wantToRun("web", "cron")

	s.observePod(map[string]fields{"web": asFinished, "cron": asFinished, "job": asFinished})
	s.accept(restart)
	s.wantToRun()
}

func TestRestartOfContainerLeavesItsVMAlone(t *testing.T) {
	s := podScene(t)
	s.accept(&logv1.PowerOp{Name: "pod", Container: "web", Run: true, Restart: true})
	s.wantVM("pod", fields{"RunGeneration": 1})
	wantEqual(t, network.InService(s.container("web")), false)
	s.observePod(nil)
	wantEqual(t, network.InService(s.container("web")), true)
}

func TestNewContainerIsNotBrokenOnceItsPodIsToRestart(t *testing.T) {
	s := podScene(t)
	s.observe("pod", fields{"Containers": s.VM("pod").Status.Containers[1:]}) // the running instance lacks web
	wantEqual(t, network.IsBroken(s.container("web")), true)

	s.accept(&logv1.PowerOp{Name: "pod", Run: true, Restart: true})
	wantEqual(t, network.IsBroken(s.container("web")), false)
}

func TestImpossibleRequestsForContainersAreRefused(t *testing.T) {
	s := podScene(t)
	s.refuse(&logv1.PowerOp{Name: "pod", Container: "db"}, logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.ContainerNotFound, "pod", "db")
	s.refuseInvalid(&logv1.PowerOp{Name: "pod", Run: true, AwaitClient: true}, "await_client")
	s.refuseInvalid(&logv1.CreateVMOp{Name: "new", Spec: podSpec(podContainer("a")), StoppedContainers: []string{"b"}}, "stopped_containers")
	s.refuseField(updateCmd("pod", referenceSpec("web")), codeInvalid, "spec", text.KindChanged)
	s.refuse(updateCmd("pod", podSpec(podContainer("web"))), codePrecondition, text.ContainerNeedsRestart, "pod", "web")

	s.accept(&logv1.PauseOp{Name: "pod", Paused: true})
	s.refuse(&logv1.PowerOp{Name: "pod", Container: "web"}, codePrecondition, text.PodPaused, "pod")
}

func TestFinishedRunOutlastsHostButNotUpdate(t *testing.T) {
	s := containerScene(t)
	spec := edited(podSpec(podContainer("web"), podContainer("cron"), podContainer("job")), fields{"OnHostLoss": replace})
	s.addVM("pod", spec)
	s.observePod(map[string]fields{"job": asFinished})
	s.fence("ant", epochFenced, epochFencedLong)
	s.wantHost("pod", "bee")
	s.wantToRun("web", "cron")
	wantFields(t, s.container("job"), fields{"Status.Phase": vmStopped, "Status.Reason": "Exited"})

	s.accept(&logv1.PowerOp{Name: "pod", Container: "cron"})
	s.accept(restartWith("pod", edited(clone(spec), fields{"Vcpus": 2})))
	s.observePod(map[string]fields{"job": {"Finished": true, "RunGeneration": 1}}) // a late report
	s.wantToRun("web", "job")
}

func TestContainerKeepsWhatIsItsOwnWhenOthersChange(t *testing.T) {
	s := podScene(t, "/data")
	before := s.container("cron")
	update := &logv1.UpdateVMOp{Name: "pod", Spec: podSpec(podContainer("new"), podContainer("cron")), Restart: true, StoppedContainers: []string{"new"}}
	ofWeb := s.container("web").Spec.Volumes[0].Volume
	s.refuseField(update, codePrecondition, "spec.pod.containers", text.ContainerVolumeUnused, ofWeb, "/data")

	s.accept(edited(clone(update), fields{"DetachPaths": []string{"web:/data", "job:/data"}}))
	s.wantToRun("cron")
	wantList(t, s.container("cron").Attachments, before.Attachments...)
	wantProto(t, s.container("cron").Spec.GetBoot(), before.Spec.GetBoot())
	wantList(t, s.container("cron").Spec.Volumes, before.Spec.Volumes...)

	s.accept(&logv1.RollbackVMOp{Name: "pod", Restart: true})
	wantEqual(t, s.container("web").Spec.Volumes[0].Volume, ofWeb)
}

func TestVolumesFromSharesUnnamedVolumeUntilItIsRemoved(t *testing.T) {
	s := containerScene(t, "/data")
	spec := podSpec(podContainer("cron", fields{"VolumesFrom": []string{"web"}}), podContainer("web"))
	shared := s.addVM("pod", spec).Spec.Volumes[0].Volume
	s.accept(restartWith("pod", spec))
	s.wantVM("pod", fields{"SpecGeneration": 1})
	wantEqual(t, len(s.VM("pod").Spec.Volumes), 1)

	s.accept(restartWith("pod", podSpec(podContainer("cron"), podContainer("web"))))
	wantEqual(t, s.container("web").Spec.Volumes[0].Volume, shared)
	wantEqual(t, len(s.VM("pod").Spec.Volumes), 2)
}

func TestRevertRestoresLayersAndDesiredStateOfContainers(t *testing.T) {
	s := podScene(t)
	s.addImage("2", &logv1.ContainerConfig{References: []string{"next:latest"}, Command: []string{"/next"}})
	s.takeSnapshot("before", "pod")

	spec := clone(s.VM("pod").WrittenSpec)
	spec.GetPod().Containers[1].Source = imageSource("next")
	s.accept(restartWith("pod", spec))
	layer := 7<<40 | s.index
	wantValues(t, record.WritableLayers(s.VM("pod").Spec), 0, layer, 0)
	s.refuse(&logv1.DeleteImageOp{Name: "next"}, codePrecondition, text.ImageInUse, "next", "pod")

	s.accept(&logv1.RestoreSnapshotOp{Name: "before"})
	wantValues(t, record.WritableLayers(s.VM("pod").Spec), 0, 0, 0)
	wantValues(t, s.container("cron").Spec.GetBoot().Program.KeptWritableLayers, layer)
	s.wantToRun("web", "cron")
}

func TestCloneOfPodSharesNothingWithIt(t *testing.T) {
	s := podScene(t, "/data")
	s.takeSnapshot("snap", "pod")
	s.accept(&logv1.CloneSnapshotOp{Name: "snap", Vm: "twin"})

	web := record.Container(s.VM("twin"), "web").Spec
	wantEqual(t, web.Volumes[0].Volume, "twin-image-volume-0")
	wantEqual(t, len(web.Interfaces[0].Ports), 0)
	wantValues(t, s.Addresses().Replicas("web"), "pod/web")
	wantEqual(t, record.HasFinished(record.Container(s.VM("twin"), "job")), true)
}

func TestLabelsOfContainerChangeWithoutGeneration(t *testing.T) {
	s := podScene(t)
	spec := clone(s.VM("pod").WrittenSpec)
	spec.GetPod().Containers[0].Labels = map[string]string{"tier": "front"}
	s.accept(restartWith("pod", spec))
	s.wantVM("pod", fields{"SpecGeneration": 1, "WrittenSpec": spec})
	s.wantToRun("web", "cron")
}

func TestPodGivesEditorNoFurtherRights(t *testing.T) {
	s := containerScene(t)
	s.addVolume("guarded", 10, "")
	share := fields{"Shares": []*blixardv1.Share{{Tag: "s", Source: "/srv", MountPoint: "/srv"}}}
	volume := fields{"Volumes": []*blixardv1.VolumeMount{{Volume: "guarded", MountPoint: "/data"}}}
	s.accept(&logv1.CreateVMOp{Name: "admins", Stopped: true, Spec: podSpec(podContainer("a", share, volume), podContainer("b", replicaOf("admins")))})
	eve := s.newUser("eve", logv1.Role_ROLE_EDITOR)
	wantEqual(t, s.requestBy(eve, createCmd("pod", podSpec(podContainer("a")))).GetError(), nil)

	for name, change := range map[string]fields{
		"a share":                      share,
		"the volume of a guarded VM":   volume,
		"a low port":                   replicaOf("", tcpPort(80)),
		"the service of a guarded pod": replicaOf("admins"),
		"the annotation of a deploy":   {"Annotations": map[string]string{vmspec.RecordAnnotation: "shop"}},
		"a probe of another machine":   {"Health": &blixardv1.Health{Probe: &blixardv1.Health_Tcp{Tcp: &blixardv1.TCPProbe{Host: "192.0.2.1", Port: 22}}}},
	} {
		spec := podSpec(podContainer("a"), podContainer("b", change))
		for _, cmd := range []*logv1.Command{createCmd("new", spec), updateCmd("pod", spec)} {
			if err := s.requestBy(eve, cmd).GetError(); err.GetCode() != logv1.ErrorCode_ERROR_CODE_PERMISSION_DENIED {
				t.Errorf("with %s, the answer is %v", name, err)
			}
		}
	}
}

func TestNewServicesOfPodGetDifferentAddresses(t *testing.T) {
	s := containerScene(t)
	s.accept(&logv1.CreateNetworkOp{Name: "small", Spec: &logv1.NetworkSpec{Cidr: "10.99.0.0/28"}})
	var containers []*blixardv1.Container
	for i, service := range []string{"a", "b", "c", "d", "e", "f", "a"} {
		onSmall := []*blixardv1.Interface{{Kind: blixardv1.OnNetwork("small")}}
		containers = append(containers, podContainer(fmt.Sprint("c", i), fields{"Service": service, "Interfaces": onSmall}))
	}

	attachments := s.addVM("pod", podSpec(containers...)).Attachments
	_, used := s.Addresses().Use(s.Network("small").Spec)
	wantEqual(t, used, 7+6)
	wantEqual(t, attachments[6].ServiceAddress, attachments[0].ServiceAddress)
}

func TestReplicasOfPodDoNotWaitForEachOther(t *testing.T) {
	s := containerScene(t)
	web := replicaOf("web", tcpPort(8080))
	s.addVM("pod", podSpec(podContainer("web-1", web), podContainer("web-2", web)))
	s.observePod(nil)
	before := s.index
	s.observePod(map[string]fields{"web-2": asDownReplica})

	rows := s.tableSince(before).Endpoints[0].Containers
	wantFields(t, rows[0], asServing)
	wantFields(t, rows[1], asDownReplica)
	wantEqual(t, s.awaitsReplica(s.VM("pod")), false)

	s.addVM("web-3", replicaSpec("web", tcpPort(8080)))
	wantEqual(t, s.awaitsReplica(s.VM("pod")), true)
	s.refuseField(createCmd("other", podSpec(podContainer("a"), podContainer("b", replicaOf("blog", tcpPort(8080))))),
		codePrecondition, "spec.pod.containers[1].interfaces[0].ports[0]", text.PortIsPublished, "8080/tcp", "web-3")
}

func TestVMWaitsForContainerAndWhatItsFinishedJobNeeds(t *testing.T) {
	s := containerScene(t)
	s.addVM("pod", podSpec(podContainer("db", replicaOf("db")), podContainer("job", replicaOf("job"), startsAfter("db", untilHealthy))))
	s.addVM("web", statelessSpec(startsAfter("job", untilCompleted)))
	s.wantAwaited("job")
	s.observePod(map[string]fields{"job": asFinished, "db": asStartingReplica})
	s.wantAwaited("pod/db")
	s.observePod(map[string]fields{"job": asFinished})
	s.wantAwaited("")
}

func TestRestartedDaemonKeepsContainersInService(t *testing.T) {
	s := podScene(t)
	s.observe("pod", fields{"Containers": []*logv1.ContainerStatus{{Name: "web", Replica: logv1.ReplicaState_REPLICA_STATE_STARTING}}})
	wantFields(t, s.container("web"), fields{"Status.Phase": vmRunning})
	wantEqual(t, network.InService(s.container("web")), true)
}

func TestFailureOfContainerIsAnnouncedOnce(t *testing.T) {
	s := podScene(t)
	crash := map[string]fields{"web": {"Phase": vmFailed, "LastFailure": &logv1.Failure{Attempt: 1, Reason: "Exited", Message: "oops", ExitCode: 3}}}
	s.observePod(crash)
	s.wantEvent("VMFailed", "pod", "ant", text.AboutContainer.With("web", text.VMFailed.With(1, "Exited", "oops")))
	s.observePod(crash)
	s.wantEvents()
}

func TestReportsAboutContainersAreBounded(t *testing.T) {
	s := podScene(t)
	var list []*logv1.ContainerStatus
	for i := range 1000 {
		list = append(list, &logv1.ContainerStatus{Name: fmt.Sprint("c", i), Phase: vmRunning, Message: strings.Repeat("€", 5000)})
	}
	s.observe("pod", fields{"Containers": list})
	if size := proto.Size(s.VM("pod").Status); size > 256<<10 {
		t.Errorf("the status has %d bytes", size)
	}
}

// withCron returns the written spec of podScene with a change of the container cron.
func (s *scene) withCron(change fields) *blixardv1.VMSpec {
	spec := clone(s.VM("pod").WrittenSpec)
	spec.GetPod().Containers[1] = podContainer("cron", change)
	return spec
}

var withOwnLimit = fields{"MemoryBytes": 64 << 20}

func TestChangedContainersComeWithNewRunOfJobs(t *testing.T) {
	s := podScene(t)
	s.accept(updateCmd("pod", s.withCron(replicaOf("", tcpPort(9000)))))
	s.wantToRun("web", "cron")
	s.refuse(updateCmd("pod", s.withCron(withOwnLimit)), codePrecondition, text.ContainerNeedsRestart, "pod", "cron")

	s.stopVM("pod")
	s.accept(updateCmd("pod", s.withCron(withOwnLimit)))
	s.accept(&logv1.PowerOp{Name: "pod", Run: true})
	s.wantToRun("web", "cron", "job")
}

func TestPodThatAwaitsItsRestartRemembersFinishedRun(t *testing.T) {
	s := podScene(t)
	s.accept(restartWith("pod", s.withCron(withOwnLimit)))
	wantFields(t, s.container("job"), fields{"RunGeneration": 2, "FinishedRun": 1})
	s.refuseWith(&logv1.CreateSnapshotOp{Name: "snap", Vm: "pod"}, "about to restart")
}

func TestReturningContainerIsNotFinishedByItsPredecessor(t *testing.T) {
	s := podScene(t)
	s.accept(restartWith("pod", podSpec(podContainer("cron"))))
	s.accept(restartWith("pod", podSpec(podContainer("job"))))
	s.observe("pod", fields{"SpecGeneration": 1, "Containers": s.VM("pod").Status.Containers})
	s.wantToRun("job")
}

func TestCancelledRevertKeepsDesiredStateOfContainers(t *testing.T) {
	s := podScene(t)
	s.takeSnapshot("snap", "pod")
	s.accept(&logv1.PowerOp{Name: "pod", Container: "cron"})
	s.accept(&logv1.RestoreSnapshotOp{Name: "snap"})
	s.wantToRun("web", "cron")

	completed := s.fork()
	completed.observe("pod", fields{"Restored": s.index})
	completed.wantToRun("web", "cron")

	s.stopVM("pod")
	s.accept(&logv1.PowerOp{Name: "pod", Run: true})
	s.wantToRun("web")
}

func TestRevertKeepsPoliciesOfContainers(t *testing.T) {
	s := podScene(t)
	s.takeSnapshot("snap", "pod")
	never := blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	s.accept(restartWith("pod", s.withCron(fields{"RestartPolicy": never, "MemoryBytes": 64 << 20})))
	s.accept(&logv1.RestoreSnapshotOp{Name: "snap"})
	wantFields(t, s.container("cron"), fields{"Spec.MemoryBytes": 0, "Spec.RestartPolicy": never, "WrittenSpec.RestartPolicy": never})
}

func TestContainerStartsWithOwnerOfItsProcesses(t *testing.T) {
	s := containerScene(t)
	spec := podSpec(podContainer("web"), podContainer("sidecar", fields{"PidOf": "web"}), podContainer("cron"))
	s.accept(&logv1.CreateVMOp{Name: "pod", Spec: spec, Stopped: true})
	s.accept(&logv1.PowerOp{Name: "pod", Container: "sidecar", Run: true})
	s.wantToRun("web", "sidecar")
}
