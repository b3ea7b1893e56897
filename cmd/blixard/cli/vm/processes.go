package vm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// ProcessesCmd is 'blixard top'.
type ProcessesCmd struct {
	Words []string `arg:"" name:"vm" passthrough:"partial" help:"Name of the VM." predictor:"vm"`
}

func (*ProcessesCmd) Help() string {
	return "'blixard stats' shows what VMs use of their hosts."
}

func (c *ProcessesCmd) Run(s *session.Session) error {
	name, options := splitCommand(c.Words)
	if len(options) > 0 && !slices.Equal(options, []string{"-ef"}) {
		words := strings.Join(options, " ")
		return &failure.Failure{Code: failure.ExitUsage, What: "options of ps are not supported: " + words,
			Why: "the ps of a host can't read the processes of a guest", Next: "if the image has ps: blixard exec " + name + " ps " + words}
	}
	list, err := s.API.Guest.ListVMProcesses(s.Context(), &blixardv1.ListVMProcessesRequest{Name: name})
	if err != nil {
		return err
	}
	t := output.Table{Head: []string{"UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD"}}
	for _, p := range list.Processes {
		pid := fmt.Sprint(p.Pid)
		age := p.Age.AsDuration()
		used := p.CpuTime.AsDuration()
		layout := "15:04"
		if age >= 24*time.Hour {
			layout = "Jan02"
		}
		seconds := int64(used.Seconds())
		t.AddRow(pid, p.User, pid, fmt.Sprint(p.ParentPid), fmt.Sprint(int(100*used.Seconds()/max(age.Seconds(), 1))), time.Now().Add(-age).Format(layout),
			cmp.Or(p.Terminal, "?"), fmt.Sprintf("%02d:%02d:%02d", seconds/3600, seconds/60%60, seconds%60), p.Command)
	}
	return s.Print(list, t)
}
