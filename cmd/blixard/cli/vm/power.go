package vm

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/local"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// StartCmd is 'blixard start'.
type StartCmd struct {
	Names    []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
	NewDisks []string `placeholder:"DISK" help:"Give up these missing disks, and start with new ones. Asks first."`
}

func (*StartCmd) LocalNode() local.Demand { return local.Demand{Policy: local.StartIfExists} }

func (c *StartCmd) Run(s *session.Session) error {
	if len(c.NewDisks) > 0 {
		if err := s.Confirm(fmt.Sprintf("Give up %s of %s, and start with new disks?", strings.Join(c.NewDisks, ", "),
			strings.Join(c.Names, ", "))); err != nil {
			return err
		}
	}
	return s.ChangeVMs("start", c.Names, nil, func(id, name string) (*blixardv1.VM, error) {
		return s.API.VM.StartVM(s.Context(), &blixardv1.StartVMRequest{RequestId: id, Name: name, NewDisks: c.NewDisks})
	}, session.Until(session.VMStarted))
}

// StopCmd is 'blixard stop'.
type StopCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
}

func (c *StopCmd) Run(s *session.Session) error {
	return s.ChangeVMs("stop", c.Names, nil, func(id, name string) (*blixardv1.VM, error) {
		return s.API.VM.StopVM(s.Context(), &blixardv1.StopVMRequest{RequestId: id, Name: name})
	}, session.Until(session.VMStopped))
}

type restartCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
}

func (c *restartCmd) Run(s *session.Session) error {
	return s.ChangeVMs("restart", c.Names, nil, func(id, name string) (*blixardv1.VM, error) {
		return s.API.VM.RestartVM(s.Context(), &blixardv1.RestartVMRequest{RequestId: id, Name: name})
	}, session.Until(session.VMStarted))
}

type pauseCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
}

func (c *pauseCmd) Run(s *session.Session) error {
	return s.ChangeVMs("pause", c.Names, nil, func(id, name string) (*blixardv1.VM, error) {
		return s.API.VM.PauseVM(s.Context(), &blixardv1.PauseVMRequest{RequestId: id, Name: name})
	}, session.Until(session.VMPaused))
}

type resumeCmd struct {
	Names []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
}

func (c *resumeCmd) Run(s *session.Session) error {
	return s.ChangeVMs("resume", c.Names, nil, func(id, name string) (*blixardv1.VM, error) {
		return s.API.VM.ResumeVM(s.Context(), &blixardv1.ResumeVMRequest{RequestId: id, Name: name})
	}, session.Until(session.VMStarted))
}
