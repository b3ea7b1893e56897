package rollout

import "fmt"

// planTakeOver records the take-over of a new VM. An existing VM can't get other files, so only a repetition is accepted.
func (c *Change) planTakeOver() error {
	takeOver := c.group.TakeOver
	if takeOver == nil || c.record.Replica != 1 {
		return nil
	}

	source := takeOver.Node + ":" + takeOver.Directory
	if c.Creates() {
		c.record.TakeOver = source
	}
	if c.record.TakeOver == source {
		return nil
	}

	next := fmt.Sprintf("keep the VM with --skip %s; or delete it and its disks with 'blixard vm delete %s', and deploy again", c.group.Name, c.Name)
	return refuse(next, "the VM %s exists already, and has not taken over %s", c.Name, source)
}
