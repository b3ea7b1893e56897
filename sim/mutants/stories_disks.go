package mutants

import (
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
)

// An update adds a disk, and a rollback follows.
func rollsBack(s *sim.Story) {
	s.UploadImage()
	s.Order(sim.Create, "a", sim.ImageVM())
	s.AwaitRunning("a")
	more := sim.ImageVM()
	more.GetImage().Disks = append(more.GetImage().Disks, &logv1.Disk{Name: "more", SizeMib: 64})
	s.Order(sim.Update, "a", more)
	s.Order(sim.Rollback, "a", nil)
	s.Pass(time.Second)
}

// A disk is missing, and its VM does not start without it.
func loseDisk(s *sim.Story) *sim.Machine {
	s.UploadImage()
	s.Order(sim.Create, "a", sim.ImageVM())
	_, host := s.AwaitRunning("a")
	s.Pass(5 * time.Second) // let the host report the disk
	s.Order(sim.Stop, "a", nil)
	s.InjectMishap(host, "DiskGone")
	s.Order(sim.Start, "a", nil)
	s.Until("its disk is missing", time.Minute, func() bool {
		v := s.View()
		return v != nil && v.VM("a").GetDisks()[0].GetMissing() != ""
	})
	return host
}

// A missing disk reappears after its owner has given it up.
func diskReturnsLate(s *sim.Story) {
	host := loseDisk(s)
	s.Order(sim.Stop, "a", nil)
	s.Order(sim.Get, "a", nil)
	s.InjectMishap(host, "DiskBack")
	s.Order(sim.Start, "a", nil)
	s.AwaitRunning("a")
}

// A missing disk reappears, and its owner has not given it up.
func diskReturns(s *sim.Story) {
	s.InjectMishap(loseDisk(s), "DiskBack")
	s.AwaitRunning("a")
}

// The owner of a VM adds a disk to the spec as the cluster shows it, and the VM's host is lost.
func addDiskThenLoseHost(s *sim.Story) {
	s.UploadImage()
	s.Order(sim.Create, "a", sim.OpenVM())
	s.AwaitRunning("a")
	spec := proto.CloneOf(s.View().VM("a").Spec)
	spec.GetImage().Disks = sim.ImageVM().GetImage().Disks
	s.Order(sim.Update, "a", spec)
	s.Order(sim.Restart, "a", nil)
	s.Pass(10 * time.Second)
	_, host := s.AwaitRunning("a")
	s.Strike(sim.Isolate{Node: host.N(), For: 2 * time.Minute})
	s.Pass(2 * time.Minute)
}

// The host of a stopped VM is fenced, and returns with the VM's only disk.
func stoppedVMOfFencedHost(s *sim.Story) {
	s.UploadImage()
	vm := sim.ImageVM()
	vm.OnHostLoss = logv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	s.Order(sim.Create, "a", vm)
	_, host := s.AwaitRunning("a")
	s.Order(sim.Stop, "a", nil)
	s.Pass(30 * time.Second)
	s.Strike(sim.Isolate{Node: host.N(), For: time.Minute})
	s.Pass(90 * time.Second)
}

// A VM moves with its disk after the backup from which the cluster is restored. The target
// reports only after the cluster has settled, because an earlier report needs no search.
func moveAfterBackup(s *sim.Story) {
	s.UploadImage()
	s.Order(sim.Cordon, "n1", nil)
	vm := sim.ImageVM()
	vm.OnHostLoss = logv1.OnHostLoss_ON_HOST_LOSS_WAIT
	s.Order(sim.Create, "a", vm)
	s.AwaitRunning("a")
	var target *sim.Machine
	s.RestoreAfter(func() {
		s.Order(sim.MoveVM, "a", nil)
		s.Pass(time.Minute)
		_, target = s.AwaitRunning("a")
	})
	s.Strike(sim.Isolate{Node: target.N(), For: 2 * time.Minute})
	s.Pass(5 * time.Minute)
	if uid, _ := s.Running("a"); uid == "" {
		s.Fail(atRest, "the VM does not run, although a member has its newest disk: %v", s.View().VM("a").GetStatus())
	}
}

// moveWithoutCleanup moves a VM, and keeps the news of the switch from its source.
func moveWithoutCleanup(s *sim.Story) (target *sim.Machine) {
	source := s.StartMigration("a")
	s.Until("it is handed over", time.Minute, func() bool { return s.HandedOver(source, "a") })
	s.Strike(sim.OneWay{From: s.Leader().N(), To: source.N(), For: time.Minute})
	s.Until("it runs on the target", time.Minute, func() bool { _, target = s.Running("a"); return target != nil && target != source })
	s.Pass(time.Second)
	return target
}

// The source of a move has its assignments from the restored cluster before the target reports.
func targetReportsLate(s *sim.Story) {
	s.UploadImage()
	s.Order(sim.Cordon, "n1", nil)
	vm := sim.ImageVM()
	vm.OnHostLoss = logv1.OnHostLoss_ON_HOST_LOSS_WAIT
	s.Order(sim.Create, "a", vm)
	s.AwaitRunning("a")
	var target *sim.Machine
	s.RestoreAfter(func() { target = moveWithoutCleanup(s) })
	s.Strike(sim.Isolate{Node: target.N(), For: 2 * time.Minute})
	s.Pass(2 * time.Minute)
	s.Rest()
}

// A VM moves to a host that has joined after the backup. The servers are lost before the source has
// deleted its copy.
func moveToUnknownHost(s *sim.Story, vm *logv1.VMSpec) {
	s.UploadImage()
	s.Order(sim.Cordon, "n1", nil)
	s.Order(sim.Create, "a", vm)
	s.AwaitRunning("a")
	s.Pass(10 * time.Second) // let the host report the data
	s.RestoreAfter(func() {
		s.Strike(sim.Join{Node: 3})
		s.Pass(20 * time.Second)
		moveWithoutCleanup(s)
	})
	s.Rest()
}

func diskOnUnknownHost(s *sim.Story) {
	vm := sim.ImageVM()
	vm.OnHostLoss = logv1.OnHostLoss_ON_HOST_LOSS_WAIT
	moveToUnknownHost(s, vm)
}

func volumeOnUnknownHost(s *sim.Story) {
	s.CreateVolume()
	vm := sim.VolumeVM()
	vm.GetImage().Disks = nil
	moveToUnknownHost(s, vm)
}

// An update asks for a smaller disk.
func shrinkDisk(s *sim.Story) {
	s.UploadImage()
	vm := sim.ImageVM()
	vm.GetImage().Disks[0].SizeMib *= 2
	s.Order(sim.Create, "a", vm)
	s.AwaitRunning("a")
	s.Ask(sim.Update, "a", sim.ImageVM())
	s.Pass(5 * time.Second)
}

// A VM gets a lease of ten minutes and its first host after the backup. That host stays silent after the restore.
func ownLeaseAfterBackup(s *sim.Story) {
	for _, m := range s.Machines() {
		s.Order(sim.Cordon, m.Name, nil)
	}
	vm := sim.ReplaceVM()
	s.Order(sim.Create, "a", vm)
	var host *sim.Machine
	s.RestoreAfter(func() {
		vm = proto.CloneOf(vm)
		vm.LeaseMs = 600_000
		s.Order(sim.Update, "a", vm)
		s.Order(sim.Uncordon, "n2", nil)
		_, host = s.AwaitRunning("a")
	})
	s.Strike(sim.Isolate{Node: host.N(), For: 5 * time.Minute})
	s.Pass(5 * time.Second)
	s.Strike(sim.Settle{MaxVM: 10 * time.Second})
	s.Order(sim.Uncordon, "n1", nil)
	s.Pass(2 * time.Minute)
}

var shortLongLease = sim.Config{Servers: 1, Hosts: 1, Settings: &logv1.Settings{LongLeaseMs: 30_000}}

// A VM with on_host_loss replace moves offline, and leaves its disk behind.
func leavesDiskBehind(s *sim.Story) {
	s.UploadImage()
	s.Order(sim.Create, "a", sim.ImageVM())
	s.AwaitRunning("a")
	s.Pass(5 * time.Second)
	s.Order(sim.LeaveVM, "a", nil)
	s.Pass(time.Minute)
}

// A VM with on_host_loss replace loses its host, and can't start on the next. The first host returns.
func failoverWithoutStart(s *sim.Story) {
	s.UploadImage()
	s.Order(sim.Cordon, "n1", nil)
	s.Order(sim.Create, "a", sim.ImageVM())
	_, host := s.AwaitRunning("a")
	s.Pass(5 * time.Second)
	s.Order(sim.Uncordon, "n1", nil)
	for range 10 {
		s.InjectMishap(s.Machines()[0], "ForkFails")
	}
	s.Strike(sim.Isolate{Node: host.N(), For: 27 * time.Second})
	s.Pass(time.Minute)
}
