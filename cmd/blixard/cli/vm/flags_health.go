package vm

import (
	"cmp"
	"net/url"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// HealthFlags are the part of [SpecFlags] for the health check.
type HealthFlags struct {
	Liveness            string         `placeholder:"PROBE" help:"${spec_liveness_help}"`
	HealthCmd           string         `placeholder:"COMMAND" help:"Shell command that reports the health, without restarts (default: that of the image)."`
	HealthInterval      *time.Duration `placeholder:"TIME" help:"Time between health checks (default 30s; with --liveness 10s)."`
	HealthTimeout       *time.Duration `placeholder:"TIME" help:"Time after which a health check fails (default 30s; with --liveness 5s)."`
	HealthStartPeriod   *time.Duration `placeholder:"TIME" help:"Time after the start in which failures don't count (default 0s; with --liveness 30s)."`
	HealthStartInterval *time.Duration `placeholder:"TIME" help:"Time between health commands in the start period (default 5s)."`
	HealthRetries       *uint32        `placeholder:"N" help:"Failed checks in a row after which the VM is unhealthy (default 3)."`
	NoHealthcheck       bool           `help:"Disable the health check, also that of the image."`
}

func (f *HealthFlags) applyHealth(d *draft.VM) error {
	if f.NoHealthcheck {
		if *f != (HealthFlags{NoHealthcheck: true}) {
			return failure.Usagef("--no-healthcheck can't be combined with --liveness or other flags of the health check")
		}
		d.Spec.Health = &blixardv1.Health{Probe: &blixardv1.Health_Process{Process: &blixardv1.ProcessProbe{}}}
		return nil
	}

	health := cmp.Or(d.Spec.Health, &blixardv1.Health{})
	switch {
	case f.Liveness != "" && f.HealthCmd != "":
		return failure.Usagef("--health-cmd can't be combined with --liveness")
	case f.HealthCmd != "":
		health.Probe = &blixardv1.Health_Command{Command: &blixardv1.CommandProbe{Argv: []string{"/bin/sh", "-c", f.HealthCmd}}}
	case f.Liveness != "":
		if err := setProbe(health, f.Liveness); err != nil {
			return err
		}
	}

	setDuration(&health.Interval, f.HealthInterval)
	setDuration(&health.Timeout, f.HealthTimeout)
	setDuration(&health.StartPeriod, f.HealthStartPeriod)
	setDuration(&health.StartInterval, f.HealthStartInterval)
	draft.SetIfGiven(&health.UnhealthyThreshold, f.HealthRetries)

	if proto.Size(health) > 0 {
		d.Spec.Health = health
	}
	return nil
}

// tunesCheckOfImage reports whether the flags have set the timing of a check that must come from the container image.
func (f *HealthFlags) tunesCheckOfImage(spec *blixardv1.VMSpec) bool {
	lacksProbe := spec.Health != nil && spec.Health.Probe == nil
	return lacksProbe && *f != HealthFlags{}
}

// setProbe parses the value of --liveness.
func setProbe(health *blixardv1.Health, text string) error {
	switch text {
	case "process":
		health.Probe = &blixardv1.Health_Process{Process: &blixardv1.ProcessProbe{}}
		return nil
	case "agent":
		health.Probe = &blixardv1.Health_Agent{Agent: &blixardv1.AgentProbe{}}
		return nil
	}

	target, err := url.Parse(text)
	if err != nil {
		return failure.Usagef("--liveness %s: %v", text, err)
	}
	unknownProbe := failure.Usagef("--liveness %s: want agent, tcp://[HOST]:PORT, http://[HOST]:PORT/PATH or process", text)
	if target.Scheme != "tcp" && target.Scheme != "http" {
		return unknownProbe
	}

	portText := target.Port()
	if portText == "" && target.Scheme == "http" {
		portText = "80"
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil {
		return failure.Usagef("--liveness %s: want a port, as in %s://:8080", text, target.Scheme)
	}

	if target.Scheme == "http" {
		probe := &blixardv1.HTTPProbe{Host: target.Hostname(), Port: uint32(port), Path: target.RequestURI()}
		health.Probe = &blixardv1.Health_Http{Http: probe}
		return nil
	}
	if target.Path != "" {
		return unknownProbe
	}
	health.Probe = &blixardv1.Health_Tcp{Tcp: &blixardv1.TCPProbe{Host: target.Hostname(), Port: uint32(port)}}
	return nil
}
