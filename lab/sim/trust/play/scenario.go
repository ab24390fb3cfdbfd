package play

import (
	"time"

	"github.com/planetmesh/planetmesh/lab/sim/trust/schedule"
)

// scenario runs an episode whose steps test something only in one order, which independent draws seldom produce.
// Machines, faults and times are still random.
func (d *drawer) scenario() {
	oneOf(d, d.joinDuringDiskFault, d.removeDuringDiskFault, d.restoreAfterChanges, d.removeDuringPartition)()
}

// joinDuringDiskFault presents a ticket while its issuer cannot write, and again after a crash of that issuer.
func (d *drawer) joinDuringDiskFault() {
	m, t := d.issuer(), d.next()
	if !d.step(schedule.Step{Op: schedule.Ticket, At: m.number, Ticket: t, Site: d.next(), Prefix: d.prefix()}) {
		return
	}
	d.step(schedule.Step{Op: oneOf(d, schedule.FillDisk, schedule.FillDisk, schedule.FailWrite), At: m.number, Write: oneOf(d, 1, 1, 1, 1, 2)})
	d.joinWith(t, false) // the record of a running member would tell the issuer of this use
	d.on(m, schedule.Crash)
	d.step(schedule.Step{Op: schedule.FreeDisk, At: m.number, Hurry: true})
	d.on(m, schedule.Start)
	d.joinWith(t, d.chance(2))
}

// removeDuringDiskFault lets a gateway hear of a removal while its disk is full. It gets space again, and then
// restarts with no peer to repeat the removal.
func (d *drawer) removeDuringDiskFault() {
	at := d.issuer()
	m := d.pick(func(m *machine) bool { return m != at && m.runs() && d.good(m) })
	of := d.pick(func(o *machine) bool { return o != at && o != m && d.good(o) })
	if !d.step(schedule.Step{Op: schedule.FillDisk, At: m.number, Write: 1}) {
		return
	}
	d.step(schedule.Step{Op: schedule.Remove, At: at.number, Of: of.number})
	d.on(m, schedule.FreeDisk)
	d.step(schedule.Step{Op: schedule.Wait, For: hop}) // for the retry of the write
	d.on(m, oneOf(d, schedule.Crash, schedule.Stop))
	d.step(schedule.Step{Op: schedule.Partition, Side: []int{m.number}, Hurry: true})
	d.on(m, schedule.Start)
	d.step(schedule.Step{Op: schedule.Heal})
}

// restoreAfterChanges restores an issuer from before a release and a key rotation, and waits until renewals are due.
func (d *drawer) restoreAfterChanges() {
	m, b := d.issuer(), d.next()
	if !d.step(schedule.Step{Op: schedule.Backup, At: m.number, Backup: b}) {
		return
	}
	d.handOver()
	d.on(d.other(m), schedule.Rotate)
	d.step(schedule.Step{Op: schedule.Restore, At: m.number, Backup: b})
	d.step(schedule.Step{Op: schedule.Wait, For: oneOf[time.Duration](d, 20, 35) * schedule.Day})
}

// removeDuringPartition removes a member that another issuer keeps renewing for longer than a certificate lasts.
// More than a year then passes, after which no gateway has the revocation and only a tombstone keeps the member out.
func (d *drawer) removeDuringPartition() {
	if len(d.all((*machine).issues)) == 1 {
		d.appoint()
	}
	at := d.issuer()
	d.step(schedule.Step{Op: schedule.Partition, Side: []int{at.number}})
	d.step(schedule.Step{Op: schedule.Remove, At: at.number, Of: d.other(at).number})
	d.step(schedule.Step{Op: schedule.Wait, For: oneOf[time.Duration](d, 35, 40, 50) * schedule.Day})
	d.step(schedule.Step{Op: schedule.Heal})
	d.step(schedule.Step{Op: schedule.Wait, For: oneOf[time.Duration](d, 40, 50) * schedule.Day})
	d.step(schedule.Step{Op: schedule.Pause, For: 330 * schedule.Day})
}
