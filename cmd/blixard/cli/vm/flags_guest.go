package vm

import (
	"fmt"
	"strconv"
	"time"

	"github.com/alecthomas/kong"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

// GuestFlags are Docker's flags that change what a program finds in its guest, and how its health is checked.
type GuestFlags struct {
	Hostname    string         `placeholder:"NAME" help:"Host name of the guest (default: the name of the VM)."`
	Domainname  string         `placeholder:"NAME" help:"Domain of the host name."`
	AddHost     []string       `placeholder:"NAME:ADDRESS" help:"Entry of /etc/hosts. Repeatable."`
	DNS         []string       `name:"dns" placeholder:"ADDRESS" help:"Name server that replaces those of the networks. Repeatable."`
	DNSSearch   []string       `name:"dns-search" placeholder:"DOMAIN" help:"Search domain that replaces those of the networks. Repeatable."`
	DNSOption   []string       `name:"dns-option" aliases:"dns-opt" placeholder:"OPTION" help:"Option of /etc/resolv.conf. Repeatable."`
	Tmpfs       []string       `sep:"none" placeholder:"/PATH[:OPTIONS]" help:"Mount a file system in memory. Repeatable."`
	ReadOnly    bool           `help:"Mount the root file system read-only."`
	Ulimit      []string       `sep:"none" placeholder:"NAME=SOFT[:HARD]" help:"Limit of each process, such as nofile=1024. Repeatable."`
	PidsLimit   pidsLimit      `placeholder:"N" help:"Largest number of processes and threads (default: no limit)."`
	ShmSize     specfile.Bytes `placeholder:"SIZE" help:"Size of /dev/shm (default 64m)."`
	Init        bool           `help:"Run an init as process 1, which forwards signals and reaps orphans."`
	GroupAdd    []string       `placeholder:"GROUP" help:"Additional group of the user. Repeatable."`
	Sysctl      []string       `sep:"none" placeholder:"NAME=VALUE" help:"Parameter of the guest's kernel. Repeatable."`
	CapDrop     []string       `placeholder:"NAME" help:"Limit the program to Docker's capabilities, without this one or ALL. Repeatable."`
	CapAdd      []string       `placeholder:"NAME" help:"Capability to keep with --cap-drop (default: the program has all). Repeatable."`
	SecurityOpt []string       `sep:"none" placeholder:"OPTION" help:"Security option: no-new-privileges."`

	HealthCmd           string        `placeholder:"COMMAND" help:"Shell command that checks the health (default: that of the image)."`
	HealthInterval      time.Duration `placeholder:"TIME" help:"Time between health checks (default 30s)."`
	HealthTimeout       time.Duration `placeholder:"TIME" help:"Time after which a health check fails (default 30s)."`
	HealthStartPeriod   time.Duration `placeholder:"TIME" help:"Time after the start in which failed checks don't count (default 0s)."`
	HealthStartInterval time.Duration `placeholder:"TIME" help:"Time between health checks in the start period (default 5s)."`
	HealthRetries       uint32        `placeholder:"N" help:"Failed checks in a row after which the VM is unhealthy (default 3)."`
	NoHealthcheck       bool          `help:"Disable the health check of the image."`
}

// pidsLimit is a number, or 0 for no limit.
type pidsLimit uint32

// Decode also accepts -1, which kong would treat as a flag.
func (p *pidsLimit) Decode(ctx *kong.DecodeContext) error {
	text := ctx.Scan.Pop().String()
	n, err := strconv.ParseInt(text, 10, 32)
	if err != nil {
		return fmt.Errorf("%q is not a number", text)
	}
	*p = pidsLimit(max(n, 0))
	return nil
}

// applyGuestFlags applies the flags to a spec with a container image. The spec may have the probe of --health.
func (f *GuestFlags) applyGuestFlags(s *blixardv1.VMSpec) error {
	g := &blixardv1.GuestOptions{
		Hostname: f.Hostname, DomainName: f.Domainname, ExtraHosts: f.AddHost, Dns: f.DNS, DnsSearch: f.DNSSearch, DnsOptions: f.DNSOption,
		Tmpfs: f.Tmpfs, ReadOnly: f.ReadOnly, Ulimits: f.Ulimit, ShmSizeBytes: uint64(f.ShmSize), Init: f.Init, Groups: f.GroupAdd,
		Sysctls: f.Sysctl, CapDrop: f.CapDrop, CapAdd: f.CapAdd, PidsLimit: uint32(f.PidsLimit),
	}
	for _, option := range f.SecurityOpt {
		switch option {
		case "no-new-privileges", "no-new-privileges:true", "no-new-privileges=true":
			g.NoNewPrivileges = true
		case "no-new-privileges:false", "no-new-privileges=false":
			g.NoNewPrivileges = false
		default:
			return &failure.Failure{Code: failure.ExitUsage, What: "--security-opt " + option + " is not supported",
				Why: "a VM has its own kernel, which applies no profile of seccomp, AppArmor or SELinux", Next: "remove the flag"}
		}
	}
	if proto.Size(g) > 0 {
		s.GetImage().Guest = g
	}
	return f.applyHealth(s)
}

func (f *GuestFlags) applyHealth(s *blixardv1.VMSpec) error {
	optional := func(d time.Duration) *durationpb.Duration {
		if d == 0 {
			return nil
		}
		return durationpb.New(d)
	}
	h := &blixardv1.Health{
		Probe: s.GetHealth().GetProbe(), Interval: optional(f.HealthInterval), Timeout: optional(f.HealthTimeout),
		StartPeriod: optional(f.HealthStartPeriod), StartInterval: optional(f.HealthStartInterval), UnhealthyThreshold: f.HealthRetries,
	}
	switch {
	case f.NoHealthcheck && (f.HealthCmd != "" || proto.Size(h) > 0):
		return failure.Usagef("--no-healthcheck can't be combined with other --health flags")
	case f.NoHealthcheck:
		h.Probe = &blixardv1.Health_Process{Process: &blixardv1.ProcessProbe{}}
	case f.HealthCmd != "" && h.Probe != nil:
		return failure.Usagef("--health-cmd can't be combined with --health")
	case f.HealthCmd != "":
		h.Probe = &blixardv1.Health_Command{Command: &blixardv1.CommandProbe{Argv: []string{"/bin/sh", "-c", f.HealthCmd}}}
	}
	if proto.Size(h) > 0 {
		s.Health = h
	}
	return nil
}
