package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/goreleaser/nfpm/v2"
	"github.com/goreleaser/nfpm/v2/apk"
	contents "github.com/goreleaser/nfpm/v2/files"
	"github.com/goreleaser/nfpm/v2/ipk"
)

// keepList names the files that sysupgrade keeps. The list names itself, so that the keys also survive a second firmware
// upgrade before the package is installed again.
const keepList = "/lib/upgrade/keep.d/meshd"

// openWrt adds the packages of meshd for opkg and apk. They have no manual, because routers have little flash.
func (r *release) openWrt(p platform) error {
	dir, err := os.MkdirTemp("", "packaging")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	if err := r.stageOpenWrt(dir, p); err != nil {
		return err
	}
	// opkg, like dpkg, sorts a version with "~" before the release itself, as a pre-release requires.
	name := fmt.Sprintf("meshd_%s_openwrt_%s", r.version, p.arch)
	return errors.Join(
		r.addPackage(ipk.Default, name+".ipk", r.openWrtInfo(dir, p, strings.Replace(r.version, "-", "~", 1))),
		r.addPackage(apk.Default, name+".apk", r.openWrtInfo(dir, p, apkVersion(r.version))),
	)
}

// apkVersion gives a pre-release the suffix _pre, because apk accepts only a fixed list of suffixes (apk-package(5)).
func apkVersion(version string) string {
	version, _, _ = strings.Cut(version, "+")
	if number, _, prerelease := strings.Cut(version, "-"); prerelease {
		return number + "_pre"
	}
	return version
}

// stageOpenWrt writes the generated files into dir. They get the date of the release, because nfpm copies the time of a script.
func (r *release) stageOpenWrt(dir string, p platform) error {
	notices, err := r.notices(meshd, p)
	if err != nil {
		return err
	}
	files := map[string][]byte{noticesFile: notices, "keep": []byte("/etc/meshd/\n" + keepList + "\n")}
	for _, name := range []string{"preinstall", "postinstall", "preremove"} {
		script, err := os.ReadFile(filepath.Join(r.source, "packaging", "scripts", "openwrt", name))
		if err != nil {
			return err
		}
		files[name] = bytes.ReplaceAll(script, []byte("@GOARCH@"), []byte(p.arch))
	}
	for name, data := range files {
		path := filepath.Join(dir, name)
		if err := errors.Join(os.WriteFile(path, data, 0o600), os.Chtimes(path, r.date, r.date)); err != nil {
			return err
		}
	}
	return nil
}

// openWrtInfo describes an OpenWrt package to nfpm. staged is the directory that stageOpenWrt has filled.
func (r *release) openWrtInfo(staged string, p platform, version string) *nfpm.Info {
	info := r.packageInfo(meshd, "all")
	info.Version = version
	info.VersionSchema = "none"      // nfpm takes the version as it is
	info.Description = meshd.summary // apk reads one line
	// Without conntrack's netlink interface, an offloaded flow would outlast the rule that denies it.
	info.Depends = []string{"kmod-tun", "kmod-nft-core", "kmod-nf-conntrack-netlink"}
	info.Scripts = nfpm.Scripts{
		PreInstall:  filepath.Join(staged, "preinstall"),
		PostInstall: filepath.Join(staged, "postinstall"),
		PreRemove:   filepath.Join(staged, "preremove"),
	}
	info.APK.Scripts = nfpm.APKScripts{PreUpgrade: info.Scripts.PreInstall, PostUpgrade: info.Scripts.PostInstall}
	example := filepath.Join(r.source, "examples", "openwrt")
	info.Contents = contents.Contents{
		r.content(r.binary(meshd, p), "/usr/bin/meshd", contents.TypeFile, 0o755),
		r.content(filepath.Join(example, "meshd.init"), "/etc/init.d/meshd", contents.TypeFile, 0o755),
		r.content(filepath.Join(example, "meshd-killswitch.init"), "/etc/init.d/meshd-killswitch", contents.TypeFile, 0o755),
		r.content(filepath.Join(example, "meshd.yaml"), "/etc/meshd/meshd.yaml", contents.TypeConfigNoReplace, 0o644),
		r.content(filepath.Join(staged, "keep"), keepList, contents.TypeFile, 0o644),
		r.content(filepath.Join(r.source, "LICENSE"), "/usr/share/doc/meshd/LICENSE", contents.TypeFile, 0o644),
		r.content(filepath.Join(staged, noticesFile), "/usr/share/doc/meshd/"+noticesFile, contents.TypeFile, 0o644),
	}
	return info
}
