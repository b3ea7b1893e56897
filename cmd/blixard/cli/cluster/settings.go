package cluster

import (
	"fmt"
	"math"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/record"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

type settingsCmd struct {
	Get    settingsGetCmd    `cmd:"" default:"withargs" help:"Show the settings, and how soon VMs of a lost host restart elsewhere."`
	Update settingsUpdateCmd `cmd:"" help:"Change the settings. VMs keep running."`
}

// SettingsFlags are changes to the settings of a cluster. A nil field leaves its setting unchanged.
type SettingsFlags struct {
	Lease          *time.Duration `placeholder:"4s" help:"How long a host runs VMs without contact to the cluster (default 4s). 15s is a cautious value."`
	Renew          *time.Duration `placeholder:"800ms" help:"Interval at which hosts renew their lease (default: a fifth of the lease, at most 3s)."`
	LongLease      *time.Duration `placeholder:"1h" help:"Lease of VMs that stay on their host when it is lost (default 1h)."`
	MaxVMLease     *time.Duration `name:"max-vm-lease" placeholder:"1h" help:"Longest lease that a VM may set (default 1h)."`
	VcpuOvercommit *float64       `placeholder:"16" help:"vCPUs allowed per physical CPU (default 16)."`
	DiskOvercommit *float64       `placeholder:"10" help:"GiB of writable layers and volumes allowed per GiB of disk (default 10)."`

	BlockLAN              *bool   `name:"block-lan" negatable:"" help:"Keep guests from reaching private addresses and the subnets of the hosts."`
	UnprivilegedPortStart *uint16 `placeholder:"1024" help:"Lowest port that editors may publish; they can also change the VMs of admins from this port on (default 1024)."`

	ServerAbsence *time.Duration `placeholder:"10m" help:"How long a voter may be absent before a standby server takes its vote (default 10m)."`

	DefaultCopies  *uint32        `placeholder:"1" help:"Number of copies of the disks of new VMs that can have copies, 1 to 3 (default 1)."`
	CopyAbsence    *time.Duration `placeholder:"10m" help:"How long a copy of a disk may be absent before it is replaced (default 10m)."`
	VerifyInterval *time.Duration `placeholder:"168h" help:"How often the copies of a disk are compared (default 168h)."`
	CatchUpRate    *specfile.Size `placeholder:"100MiB" help:"Data that is sent each second to bring one copy up to date (default 100MiB)."`

	TrashRequested *time.Duration `placeholder:"24h" help:"How long the trash keeps a disk that a user has deleted (default 24h)."`
	TrashInferred  *time.Duration `placeholder:"168h" help:"How long the trash keeps a disk that the cluster has deleted by itself (default 168h)."`
	ImageRetention *time.Duration `placeholder:"168h" help:"How long an image that a deploy has pulled or built is kept after its last use (default 168h)."`
}

// ToSettings returns the settings in the flags, which will override those in current. If the lease is
// too short, the error suggests a valid command.
func (f *SettingsFlags) ToSettings(command string, current *blixardv1.Settings) (*blixardv1.Settings, error) {
	settings := &blixardv1.Settings{BlockLan: f.BlockLAN}
	draft.SetIfGiven(&settings.CatchUpBytesPerSecond, (*uint64)(f.CatchUpRate))
	if f.UnprivilegedPortStart != nil {
		// The flag 0 allows all ports, as in Linux. It is sent as 1, because 0 would leave the setting unchanged.
		settings.UnprivilegedPortStart = uint32(max(*f.UnprivilegedPortStart, 1))
	}

	if err := draft.CopiesFlag(&settings.DefaultCopies, "--default-copies", f.DefaultCopies); err != nil {
		return nil, err
	}
	if err := f.setDurations(settings); err != nil {
		return nil, err
	}
	if err := setOvercommit(&settings.VcpuOvercommit, "--vcpu-overcommit", f.VcpuOvercommit); err != nil {
		return nil, err
	}
	if err := setOvercommit(&settings.DiskOvercommit, "--disk-overcommit", f.DiskOvercommit); err != nil {
		return nil, err
	}

	if err := f.checkLease(command, current); err != nil {
		return nil, err
	}
	return settings, nil
}

// setDurations copies the durations that are given. It rejects only those that are not positive, and
// leaves their exact ranges to the server.
func (f *SettingsFlags) setDurations(settings *blixardv1.Settings) error {
	flags := []struct {
		name   string
		value  *time.Duration
		field  **durationpb.Duration
		bounds string
	}{
		{"--lease", f.Lease, &settings.Lease, "1s to 1h"},
		{"--renew", f.Renew, &settings.Renew, "100ms to 1m"},
		{"--long-lease", f.LongLease, &settings.LongLease, "10s to 24h"},
		{"--max-vm-lease", f.MaxVMLease, &settings.MaxVmLease, "1s to 1h"},
		{"--copy-absence", f.CopyAbsence, &settings.CopyAbsence, "10s to 168h"},
		{"--server-absence", f.ServerAbsence, &settings.ServerAbsence, "10s to 168h"},
		{"--verify-interval", f.VerifyInterval, &settings.VerifyInterval, "10s to 1080h"},
		{"--trash-requested", f.TrashRequested, &settings.TrashRequested, "10s to 1080h"},
		{"--trash-inferred", f.TrashInferred, &settings.TrashInferred, "10s to 1080h"},
		{"--image-retention", f.ImageRetention, &settings.ImageRetention, "10s to 1080h"},
	}

	for _, flag := range flags {
		if flag.value == nil {
			continue
		}
		if *flag.value <= 0 {
			return failure.Usagef("%s %s is out of range: want %s", flag.name, durationAsTyped(*flag.value), flag.bounds)
		}
		*flag.field = durationpb.New(*flag.value)
	}
	return nil
}

// setOvercommit copies the value of a flag to field, if it is given.
func setOvercommit(field *float64, flag string, value *float64) error {
	if value == nil {
		return nil
	}
	isFinite := !math.IsNaN(*value) && !math.IsInf(*value, 0)
	if !isFinite || *value <= 0 {
		return failure.Usagef("%s %v is out of range: want a number from 1 to 100", flag, *value)
	}
	*field = *value
	return nil
}

// checkLease returns an error if the lease would be too short for the interval of renewals.
func (f *SettingsFlags) checkLease(command string, current *blixardv1.Settings) error {
	lease := current.GetLease().AsDuration()
	renew := current.GetRenew().AsDuration()

	// The server adapts an interval that nobody has chosen to a new lease.
	followsLease := renew.Milliseconds() == int64(record.UsualRenewMs(uint32(lease.Milliseconds())))
	if followsLease && f.Renew == nil {
		return nil
	}

	draft.SetIfGiven(&lease, f.Lease)
	draft.SetIfGiven(&renew, f.Renew)
	if lease >= 3*renew {
		return nil
	}

	suggestedRenew := lease / 5 // the ratio of the defaults
	return &failure.Failure{
		Code: failure.ExitUsage,
		What: fmt.Sprintf("--lease %s is too short for --renew %s", lease, renew),
		Why:  "a lease must be at least three times as long as the time between renewals, so that one lost message stops no VM",
		Next: fmt.Sprintf("%s --lease %s --renew %s", command, lease, suggestedRenew),
	}
}

// durationAsTyped returns a duration as people type it: 0, not 0s.
func durationAsTyped(d time.Duration) string {
	if d == 0 {
		return "0"
	}
	return d.String()
}

type settingsGetCmd struct{}

func (c *settingsGetCmd) Run(cli *cmdclient.Client) error {
	settings, err := getSettings(cli)
	if err != nil {
		return err
	}
	return showSettings(cli, settings)
}

type settingsUpdateCmd struct {
	SettingsFlags
	ClusterVersion uint32 `placeholder:"2" help:"Finish an upgrade: enable what needs this cluster version. No node can return to an older Blixard afterwards."`
}

func (c *settingsUpdateCmd) Run(cli *cmdclient.Client) error {
	if *c == (settingsUpdateCmd{}) {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "nothing to change",
			Next: "use flags such as --lease 15s, or --default-copies 2",
		}
	}

	old, err := getSettings(cli)
	if err != nil {
		return err
	}
	given, err := c.ToSettings("blixard cluster settings update", old)
	if err != nil {
		return err
	}
	given.ClusterVersion = c.ClusterVersion

	return cli.RunChange(func(id string) error {
		updated, err := cli.API.Cluster.UpdateSettings(cli.Context(), &blixardv1.UpdateSettingsRequest{RequestId: id, Settings: given})
		if err != nil {
			return err
		}
		if given.GetBlockLan() {
			awaitFilters(cli)
		}
		return showSettings(cli, updated)
	})
}

func getSettings(cli *cmdclient.Client) (*blixardv1.Settings, error) {
	return cli.API.Cluster.GetSettings(cli.Context(), &blixardv1.GetSettingsRequest{})
}

// killedNote returns a clause about the longer lease of VMs that are not suspended, or "" if they have the same.
func killedNote(settings *blixardv1.Settings) string {
	if settings.GetLease().AsDuration() >= record.CautiousLeaseMs*time.Millisecond {
		return ""
	}
	return "; VMs that can't be suspended have 15s"
}

func showSettings(cli *cmdclient.Client, settings *blixardv1.Settings) error {
	table := output.Table{Head: []string{"SETTING", "VALUE", "MEANS"}}
	row := func(name, value, means string) { table.Rows = append(table.Rows, []string{name, value, means}) }
	text := func(d *durationpb.Duration) string { return d.AsDuration().Round(100 * time.Millisecond).String() }

	row("renew", text(settings.GetRenew()), "how often hosts renew their leases")
	row("lease", text(settings.GetLease()), "for VMs that are replaced; after the loss of a host, they start elsewhere after "+text(settings.GetFailoverDelay())+killedNote(settings))
	row("long-lease", text(settings.GetLongLease()), "for VMs that stay on their host; they have certainly stopped executing after "+text(settings.GetLongLeaseDelay()))
	row("max-vm-lease", text(settings.GetMaxVmLease()), "the longest lease that a VM may set")
	row("kill-time", text(settings.GetKillTime()), "the longest time that a guest runs after it was killed or frozen")
	row("clock-drift", fmt.Sprintf("%.3g%%", settings.GetClockDriftPercent()), "the largest error of a host's clock")

	row("vcpu-overcommit", fmt.Sprintf("%.3g", settings.GetVcpuOvercommit()), "vCPUs for each physical CPU")
	row("disk-overcommit", fmt.Sprintf("%.3g", settings.GetDiskOvercommit()), "GiB of writable layers and volumes for each GiB of disk")
	row("block-lan", fmt.Sprint(settings.GetBlockLan()), "whether guests are kept from private addresses and the subnets of the hosts; not those on a bridge")
	row("unprivileged-port-start", fmt.Sprint(settings.GetUnprivilegedPortStart()), "the lowest port that users other than admins may publish")

	row("server-absence", text(settings.GetServerAbsence()), "how long a voter may be absent before a standby server takes its vote")
	row("default-copies", fmt.Sprint(settings.GetDefaultCopies()), "copies of the disks of new VMs that can have copies")
	row("copy-absence", text(settings.GetCopyAbsence()), "how long a copy of a disk may be absent before it is replaced")
	row("verify-interval", text(settings.GetVerifyInterval()), "how often the copies of a disk are compared")
	row("trash-requested", text(settings.GetTrashRequested()), "how long the trash keeps a disk that a user has deleted")
	row("trash-inferred", text(settings.GetTrashInferred()), "how long the trash keeps a disk that the cluster has deleted")
	row("image-retention", text(settings.GetImageRetention()), "how long an image of a deploy is kept after its last use")
	row("catch-up-rate", output.Size(settings.GetCatchUpBytesPerSecond()), "data that is sent each second to bring one copy up to date")

	row("request-retention", text(settings.GetRequestRetention()), "how long a repeated request gets the first answer")
	row("cluster-version", fmt.Sprint(settings.GetClusterVersion()), "the version of the stored formats, which each node must support")
	return cli.Print(settings, table)
}
