package cluster

import (
	"fmt"
	"math"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

type settingsCmd struct {
	Show settingsShowCmd `cmd:"" default:"withargs" help:"Show the settings, and how soon VMs of a lost host restart elsewhere."`
	Set  settingsSetCmd  `cmd:"" help:"Change the settings. VMs keep running."`
}

// SettingsFlags are changes to the settings of a cluster. A nil field leaves its setting unchanged.
type SettingsFlags struct {
	Lease          *time.Duration `placeholder:"15s" help:"How long a host may run VMs without contact to the cluster (default 15s)."`
	Renew          *time.Duration `placeholder:"3s" help:"Interval at which hosts renew their lease (default 3s)."`
	LongLease      *time.Duration `placeholder:"1h" help:"Lease of VMs that stay on their host when it is lost (default 1h)."`
	MaxVMLease     *time.Duration `name:"max-vm-lease" placeholder:"1h" help:"Longest lease that a VM may set (default 1h)."`
	Overcommit     *float64       `placeholder:"16" help:"vCPUs allowed per physical CPU (default 16)."`
	DiskOvercommit *float64       `placeholder:"10" help:"GiB of writable layers and volumes allowed per GiB of disk (default 10)."`

	BlockLAN              *bool   `name:"block-lan" negatable:"" help:"Keep guests from reaching private addresses and the subnets of the hosts."`
	UnprivilegedPortStart *uint16 `placeholder:"1024" help:"Lowest port that users other than admins may publish (default 1024)."`

	ServerAbsence *time.Duration `placeholder:"10m" help:"How long a voter may be absent before a standby server takes its vote (default 10m)."`

	DefaultCopies  *uint32        `placeholder:"1" help:"Number of copies of the disks of new VMs that can have copies, 1 to 3 (default 1)."`
	CopyAbsence    *time.Duration `placeholder:"10m" help:"How long a copy of a disk may be absent before it is replaced (default 10m)."`
	VerifyInterval *time.Duration `placeholder:"168h" help:"How often the copies of a disk are compared (default 168h)."`
	CatchUpRate    *specfile.Size `placeholder:"100MiB" help:"Data that is sent each second to bring one copy up to date (default 100MiB)."`
}

// ToSettings returns the settings in the flags, which will override those in current. If the lease is
// too short, the error suggests a valid command.
func (f *SettingsFlags) ToSettings(command string, current *blixardv1.Settings) (*blixardv1.Settings, error) {
	s := &blixardv1.Settings{BlockLan: f.BlockLAN}
	draft.SetIfGiven(&s.CatchUpBytesPerSecond, (*uint64)(f.CatchUpRate))
	if err := draft.CopiesFlag(&s.DefaultCopies, "--default-copies", f.DefaultCopies); err != nil {
		return nil, err
	}
	if f.UnprivilegedPortStart != nil {
		s.UnprivilegedPortStart = uint32(max(*f.UnprivilegedPortStart, 1)) // 0 allows all ports, as in Linux
	}
	for _, given := range []struct {
		flag   string
		value  *time.Duration
		field  **durationpb.Duration
		bounds string
	}{
		{"--lease", f.Lease, &s.Lease, "1s to 1h"}, {"--renew", f.Renew, &s.Renew, "100ms to 1m"}, {"--long-lease", f.LongLease, &s.LongLease, "10s to 24h"},
		{"--max-vm-lease", f.MaxVMLease, &s.MaxVmLease, "1s to 1h"}, {"--copy-absence", f.CopyAbsence, &s.CopyAbsence, "10s to 168h"},
		{"--server-absence", f.ServerAbsence, &s.ServerAbsence, "10s to 168h"}, {"--verify-interval", f.VerifyInterval, &s.VerifyInterval, "10s to 1080h"},
	} {
		switch {
		case given.value == nil:
		case *given.value <= 0:
			return nil, failure.Usagef("%s %s is out of range: want %s", given.flag, durationAsTyped(*given.value), given.bounds)
		default:
			*given.field = durationpb.New(*given.value)
		}
	}
	if f.Overcommit != nil {
		s.VcpuOvercommit = *f.Overcommit
		if !(s.VcpuOvercommit > 0) || math.IsInf(s.VcpuOvercommit, 0) {
			return nil, failure.Usagef("--overcommit %v is out of range: want a number from 1 to 100", *f.Overcommit)
		}
	}
	if f.DiskOvercommit != nil {
		s.DiskOvercommit = *f.DiskOvercommit
		if !(s.DiskOvercommit > 0) || math.IsInf(s.DiskOvercommit, 0) {
			return nil, failure.Usagef("--disk-overcommit %v is out of range: want a number from 1 to 100", *f.DiskOvercommit)
		}
	}
	lease := current.GetLease().AsDuration()
	renew := current.GetRenew().AsDuration()
	if s.Lease != nil {
		lease = s.Lease.AsDuration()
	}
	if s.Renew != nil {
		renew = s.Renew.AsDuration()
	}
	if lease < 3*renew {
		return nil, &failure.Failure{Code: failure.ExitUsage, What: fmt.Sprintf("--lease %s is too short for --renew %s", lease, renew),
			Why:  "a lease must be at least three times as long as the time between renewals, so that one lost message ends no VM",
			Next: fmt.Sprintf("%s --lease %s --renew %s", command, lease, lease/5)}
	}
	return s, nil
}

// durationAsTyped returns a duration as people type it: 0, not 0s.
func durationAsTyped(d time.Duration) string {
	if d == 0 {
		return "0"
	}
	return d.String()
}

type settingsShowCmd struct{}

func (c *settingsShowCmd) Run(s *session.Session) error {
	settings, err := getSettings(s)
	if err != nil {
		return err
	}
	return showSettings(s, settings)
}

type settingsSetCmd struct {
	SettingsFlags
}

func (c *settingsSetCmd) Run(s *session.Session) error {
	if *c == (settingsSetCmd{}) {
		return &failure.Failure{Code: failure.ExitUsage, What: "nothing to change", Next: "use flags such as --lease 30s, or --lease 6s --renew 1s"}
	}
	old, err := getSettings(s)
	if err != nil {
		return err
	}
	given, err := c.ToSettings("blixard cluster settings set", old)
	if err != nil {
		return err
	}
	return s.RunChange(func(id string) error {
		r, err := s.API.Cluster.UpdateSettings(s.Context(), &blixardv1.UpdateSettingsRequest{RequestId: id, Settings: given})
		if err != nil {
			return err
		}
		return showSettings(s, r)
	})
}

func getSettings(s *session.Session) (*blixardv1.Settings, error) {
	return s.API.Cluster.GetSettings(s.Context(), &blixardv1.GetSettingsRequest{})
}

func showSettings(s *session.Session, m *blixardv1.Settings) error {
	t := output.Table{Head: []string{"SETTING", "VALUE", "MEANS"}}
	row := func(name, value, means string) { t.Rows = append(t.Rows, []string{name, value, means}) }
	text := func(d *durationpb.Duration) string { return d.AsDuration().Round(100 * time.Millisecond).String() }
	row("renew", text(m.GetRenew()), "how often hosts renew their leases")
	row("lease", text(m.GetLease()), "for VMs that are replaced; after the loss of a host, they run elsewhere within "+text(m.GetReplaceTime()))
	row("long lease", text(m.GetLongLease()), "for VMs that stay on their host; they have certainly ended after "+text(m.GetEndTime()))
	row("max VM lease", text(m.GetMaxVmLease()), "the longest lease that a VM may set")
	row("kill time", text(m.GetKillTime()), "the longest time that a guest runs after a SIGKILL")
	row("clock drift", fmt.Sprintf("%.3g%%", m.GetClockDriftPercent()), "the largest error of a host's clock")
	row("overcommit", fmt.Sprintf("%.3g", m.GetVcpuOvercommit()), "vCPUs for each physical CPU")
	row("disk-overcommit", fmt.Sprintf("%.3g", m.GetDiskOvercommit()), "GiB of writable layers and volumes for each GiB of disk")
	row("block-lan", fmt.Sprint(m.GetBlockLan()), "whether guests are kept from private addresses and the subnets of the hosts")
	row("unprivileged-port-start", fmt.Sprint(m.GetUnprivilegedPortStart()), "the lowest port that users other than admins may publish")
	row("server-absence", text(m.GetServerAbsence()), "how long a voter may be absent before a standby server takes its vote")
	row("default-copies", fmt.Sprint(m.GetDefaultCopies()), "copies of the disks of new VMs that can have copies")
	row("copy-absence", text(m.GetCopyAbsence()), "how long a copy of a disk may be absent before it is replaced")
	row("verify-interval", text(m.GetVerifyInterval()), "how often the copies of a disk are compared")
	row("catch-up-rate", output.Size(m.GetCatchUpBytesPerSecond()), "data that is sent each second to bring one copy up to date")
	row("request memory", text(m.GetRequestMemory()), "how long a repeated request gets the first answer")
	row("level", fmt.Sprint(m.GetLevel()), "the features that all members support")
	return s.Print(m, t)
}
