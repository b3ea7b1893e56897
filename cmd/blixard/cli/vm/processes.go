package vm

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// ProcessesCmd is 'blixard top'.
type ProcessesCmd struct {
	Words []string `arg:"" name:"vm" passthrough:"partial" help:"Name of the VM." predictor:"vm"`
}

func (*ProcessesCmd) Help() string {
	return "'blixard stats' shows what VMs use of their hosts."
}

func (c *ProcessesCmd) Run(cli *cmdclient.Client) error {
	name, options := splitCommand(c.Words)
	isDefaultFormat := len(options) == 0 || slices.Equal(options, []string{"-ef"})
	if !isDefaultFormat {
		words := advice.Command(options).String()
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "options of ps are not supported: " + words,
			Why:  "the ps of a host can't read the processes of a guest",
			Next: "if the image has ps: blixard exec " + name + " ps " + words,
		}
	}

	list, err := cli.API.Guest.ListVMProcesses(cli.Context(), &blixardv1.ListVMProcessesRequest{Name: name})
	if err != nil {
		return err
	}

	t := output.Table{Head: []string{"UID", "PID", "PPID", "C", "STIME", "TTY", "TIME", "CMD"}}
	for _, process := range list.Processes {
		pid := fmt.Sprint(process.Pid)
		age := process.Age.AsDuration()
		cpuTime := process.CpuTime.AsDuration()
		cpuPercent := int(100 * cpuTime.Seconds() / max(age.Seconds(), 1))
		t.AddRow(pid,
			process.User,
			pid,
			fmt.Sprint(process.ParentPid),
			fmt.Sprint(cpuPercent),
			startTimeText(age),
			cmp.Or(process.Terminal, "?"),
			cpuTimeText(cpuTime),
			process.Command,
		)
	}
	return cli.Print(list, t)
}

// startTimeText returns when a process has started: the time, or after a day the date.
func startTimeText(age time.Duration) string {
	started := time.Now().Add(-age)
	if age >= 24*time.Hour {
		return started.Format("Jan02")
	}
	return started.Format("15:04")
}

// cpuTimeText formats a duration as HH:MM:SS.
func cpuTimeText(d time.Duration) string {
	seconds := int64(d.Seconds())
	return fmt.Sprintf("%02d:%02d:%02d", seconds/3600, seconds/60%60, seconds%60)
}
