package vmspec

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

func podOfTwo(t *testing.T, first string) form {
	return vmForm(t, ".pod.containers[1]", `pod {containers {name: "a" `+container+first+`} containers {name: "b" `+container+` %s}}`)
}

// resolvedPod returns the effective spec of some containers, with placeholders for their images.
func resolvedPod(t *testing.T, containers string) *blixardv1.VMSpec {
	t.Helper()
	written := parseText[*blixardv1.VMSpec](t, "pod {"+containers+"}")
	before := proto.CloneOf(written)
	pod, err := Resolve(written, func(m bootspec.Container) (*blixardv1.VMSpec, *logv1.Error) { return withPlaceholderImage(m.Spec), nil })
	if err := firstError(err, ValidateVM("pod", written), ValidateVM("pod", pod)); err != nil {
		t.Fatal(err)
	}
	wantEqual(t, written, before)
	return pod
}

func TestPodHasLimitedListOfContainers(t *testing.T) {
	f := vmForm(t, ".pod.containers", "pod {%s}")
	f.wantError("", text.PodEmpty)
	f.wantAtMost(MaxContainers, `containers {name: "c#" `+container+`}`)
	f.atField("[1].name").wantError(repeatItem(2, `containers {name: "a"}`), text.Duplicate, "a")
	f.atField("[0].image").wantError(`containers {name: "a" program {}}`, text.ContainerSource)
	f.wantError(repeatItem(6, `containers {name: "c#" image {args: "`+textOfSize(100<<10)+`"}}`), text.PodTooLarge, 600, maxPodKiB)
}

func TestFieldsOfContainersAreRefusedInTheirVM(t *testing.T) {
	f := vmForm(t, "", `pod {containers {name: "a" `+container+`}} %s`)
	for _, field := range []string{"interfaces", "volumes", "shares", "secrets", "health"} {
		f.atField("."+field).wantError(field+" {}", text.PodHasField)
	}
	f.atField(".priority").wantError("priority: 1001", text.OutOfRange, 1001, -maxPriority, maxPriority)
}

func TestContainersReferToEachOtherWithoutCycle(t *testing.T) {
	f := podOfTwo(t, "")
	f.wantValid(`network_of: "a" pid_of: "a" ipc_of: "a" volumes_from: "a:ro" start_after {name: "a"}`)
	f.atField(".ipc_of").wantError(`ipc_of: "c"`, text.ContainerUnknown, "c")
	f.atField(".interfaces").wantError(`network_of: "a" interfaces {}`, text.ContainerSharesNetwork, "a")
	podOfTwo(t, `start_after {name: "b"}`).atField(".pid_of").wantError(`pid_of: "a"`, text.ContainerCycle, "b")
}

func TestProbeOfContainerNeedsInterfaceOfItsNetworksOwner(t *testing.T) {
	const probe = `network_of: "a" health {tcp {port: 80}}`
	podOfTwo(t, "").wantValid(probe)
	podOfTwo(t, `interfaces {network: "none"}`).atField(".health").wantError(probe, text.ProbeNeedsNetwork, 80)
}

func TestOnlyReplicasInPodSharePublishedPort(t *testing.T) {
	const port = ` interfaces {ports {host_port: 80 guest_port: 80}}`
	f := podOfTwo(t, `service: "web"`+port)
	f.wantValid(`service: "web"` + port)
	f.atField(".interfaces[0].ports[0]").wantError(`service: "blog"`+port, text.PortForwardedTwice, 80)
}

func TestPodHasEachDeviceOnce(t *testing.T) {
	pod := resolvedPod(t, `
		containers {name: "a" `+container+`
			volumes {volume: "data" mount_point: "/a" read_only: true}
			volumes {volume: "data" mount_point: "/b" subpath: "b"}
			shares {tag: "t" source: "/srv/sub" mount_point: "/sub" read_only: true}}
		containers {name: "b" `+container+` interfaces {network: "none"}
			volumes {volume: "other" disk: "data" mount_point: "/a" read_only: true}
			shares {tag: "t" source: "/srv" mount_point: "/srv"}}`)

	wantEqual(t, len(pod.GetBoot().Disks), 2) // the writable layers, and the one image
	wantEqual(t, &blixardv1.VMSpec{Volumes: pod.Volumes, Shares: pod.Shares, Interfaces: pod.Interfaces}, parseText[*blixardv1.VMSpec](t, `
		volumes {volume: "data" disk: "data"} volumes {volume: "other" disk: "data1" read_only: true}
		shares {tag: "share-0" source: "/srv"} interfaces {}`))
	wantEqual(t, ContainerNamed(pod, "a").Shares[0].Tag, "share-0")
}

func TestOwnMountsPrecedeVolumesFrom(t *testing.T) {
	pod := resolvedPod(t, `
		containers {name: "b" `+container+` volumes_from: "a:ro" volumes {volume: "own" mount_point: "/two"}}
		containers {name: "a" `+container+` volumes {volume: "one" mount_point: "/one"} volumes {volume: "two" mount_point: "/two"}}`)

	wantEqual(t, &blixardv1.VMSpec{Volumes: ContainerNamed(pod, "b").Volumes}, parseText[*blixardv1.VMSpec](t, `
		volumes {volume: "own" mount_point: "/two"} volumes {volume: "one" mount_point: "/one" read_only: true no_copy: true}`))
}

func TestGraceOfPodCoversItsLongestChain(t *testing.T) {
	pod := resolvedPod(t, `
		containers {name: "web" `+container+` stop_grace {seconds: 30} start_after {name: "db"}}
		containers {name: "db" `+container+` stop_grace {seconds: 60}}
		containers {name: "cron" `+container+` stop_grace {seconds: 70}}`)
	wantEqual(t, pod.StopGraceMs(), 30_000+60_000+10_000)
}

func TestEffectivePodCannotHideDevicesFromItsVM(t *testing.T) {
	for _, hidden := range []string{`shares {tag: "t" source: "/etc"}`, `volumes {volume: "v"}`, `secrets {secret: "s"}`, `interfaces {}`} {
		pod := resolvedPod(t, `containers {name: "a" `+container+hidden+`}`)
		bare := &blixardv1.VMSpec{Source: pod.Source}
		if !strings.HasPrefix(hidden, "interfaces") {
			bare.Interfaces = pod.Interfaces
		}
		wantEqual(t, ValidateVM("pod", bare).GetReason(), text.PodDevicesDiffer.Name)
	}
}

func TestManyDevicesNeedLargerMachine(t *testing.T) {
	withDevices := func(n int) *blixardv1.VMSpec {
		pod := resolvedPod(t, repeatItem(n-2, `containers {name: "c#" `+container+`}`)) // each adds an interface
		CompleteMachine(pod)
		return pod
	}

	wantEqual(t, withDevices(microvmDevices).Machine, blixardv1.Machine_MACHINE_UNSPECIFIED)
	wantEqual(t, withDevices(microvmDevices+1).Machine, blixardv1.Machine_MACHINE_Q35)

	pod := withDevices(firecrackerSlots + 1)
	wantEqual(t, len(Kinds(pod, Wanted(pod))), 2)
	pod.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_FIRECRACKER
	wantEqual(t, ValidateVM("pod", pod).GetReason(), text.TooManySlots.Name)
}

func TestOnlyPrivilegedContainerSetsParameterOfWholeKernel(t *testing.T) {
	f := vmForm(t, ".pod.containers[0].image.guest.sysctls[0]", `pod {containers {name: "a" image {reference: "app" guest {%s}}}}`)
	f.wantValid(`sysctls: "net.core.somaxconn=9"`)
	f.wantValid(`sysctls: "kernel.core_pattern=x" privileged: true`)
	f.wantError(`sysctls: "kernel.core_pattern=x"`, text.SysctlAffectsPod, "kernel.core_pattern")
}
