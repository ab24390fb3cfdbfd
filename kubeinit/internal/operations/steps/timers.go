package steps

import (
	"encoding/json"
	"fmt"
	"path"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// hourly is the schedule of the services that decide for themselves whether their work is due, and so catch up after downtime.
const hourly = "OnCalendar=hourly\nRandomizedDelaySec=20min"

// timers adds the steps for the systemd timers with which a node renews its certificates, and a control plane saves
// backups. The host thus does both on its own, even if the operator does not run kubeinit again.
func (b *Builder) timers(h *inventory.Host) {
	p := b.in.Program(h.Name)
	last := b.joined(h) // Each step that add makes waits for the previous step.
	add := func(name string, a phase.Action) { last = b.steps.Add(phase.Policy, h.Name, name, a, last) }
	// timer adds the steps that install and start a timer whose service runs "kubeinit agent ARGUMENTS". conditions are
	// further lines for the service's section [Unit], and when has the lines for the section [Timer].
	timer := func(name, description, conditions, when, arguments string) {
		header := generated + "[Unit]\nDescription=" + description + "\n"
		files := []action.File{
			{Path: "/etc/systemd/system/" + name + ".service", Content: fmt.Appendf(nil,
				"%s%sPartOf=%s.timer\n\n[Service]\nType=oneshot\nExecStart=%s agent %s\nTimeoutStartSec=45min\n", header, conditions, name, p.Path(), arguments)},
			{Path: "/etc/systemd/system/" + name + ".timer", Content: fmt.Appendf(nil, "%s\n[Timer]\n%s\n\n[Install]\nWantedBy=timers.target\n", header, when)},
		}
		for i := range files {
			files[i].Unit = name + ".timer"
			add(path.Base(files[i].Path), files[i])
		}
		add(name, action.Unit{Name: name + ".timer", Files: files, Enabled: action.Yes, Active: action.Yes})
	}
	if b.in.Inventory.Cluster.Endpoint == inventory.EndpointHAProxy { // otherwise the API proxy has installed the program
		add("program", action.Upload{Path: p.Path(), SHA256: p.SHA256, Size: p.Size, Open: p.Open, SkipBackup: true})
	}
	renew := fmt.Sprint("renew ", b.cluster.Name, " ", h.Name, " ", h.NodeIP)
	index := slices.Index(b.controlPlanes(), h)
	isWorker := index < 0
	if isWorker {
		timer(certs.Unit, "Renew the serving certificate of the kubelet", "", "OnBootSec=1min\n"+hourly, renew)
		return
	}
	// Each control plane has its own minute of the hour and its own delay after a boot, so that no two restart together.
	// The cluster lock cannot order them, because each control plane takes only its own lock file.
	minute := index * 60 / len(b.controlPlanes())
	when := fmt.Sprintf("OnBootSec=%ds\nOnCalendar=*:%02d UTC\nAccuracySec=5s", 20+index*300, minute)
	timer(certs.Unit, "Renew the certificates of this control plane", "", when, renew)

	// Every control plane gets the backup timer, but its service runs only if the schedule file exists. That file is written
	// if the inventory has backup settings, and is removed otherwise.
	settings := b.in.Inventory.Cluster.Backup
	conditions := "ConditionPathExists=" + backup.ScheduleFile + "\n"
	if settings == nil {
		add("backup.json", action.Absent{Path: backup.ScheduleFile})
	} else {
		conditions += "RequiresMountsFor=" + settings.Directory + "\n"
		schedule, err := json.Marshal(backup.Schedule{Backup: *settings, Cluster: b.cluster.Name, Host: h.Name, Address: h.NodeIP, MeshSecrets: b.in.MeshSecrets})
		b.fail(err)
		// The ciphertext differs in each run, so a saved plan must not contain the ciphertext.
		add("backup.json", action.File{Path: backup.ScheduleFile, Content: schedule, Secret: len(b.in.MeshSecrets) > 0})
	}
	timer(backup.Unit, "Save a backup of the cluster if the inventory has scheduled backups", conditions, hourly, "backup "+backup.ScheduleFile)
	if settings != nil {
		// The first backup is part of the run, so that the run fails if backups cannot be saved. The step waits until the
		// control-plane components have been restarted. It does nothing if an intact backup is newer than the schedule file.
		b.steps.Add(phase.Policy, h.Name, "first-backup", action.Command{
			Name:   "scheduled backup in " + settings.Directory,
			Unless: []string{"sh", "-c", `[ "$0" -nt "$1" ] && ` + backup.LastIsIntact, backup.LastFile, backup.ScheduleFile},
			Do:     [][]string{{"sh", "-c", `systemctl start "$0" || { journalctl -u "$0" -o cat -n 6; exit 1; }`, backup.Unit}},
		}, last, b.reconfigured)
	}
}
