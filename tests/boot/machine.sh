# shellcheck shell=bash
# Makes disks, and starts qemu.
PATH=$PATH:/usr/sbin

# Usage: grub_disk DISK ROOT MODULE...
# An MBR disk with ROOT in its partition, and GRUB in the gap before it.
grub_disk() {
    local disk=$1 root=$2
    {
        head -c 512 /usr/lib/grub/i386-pc/boot.img
        grub-mkimage --format i386-pc --prefix '(hd0,msdos1)/boot/grub' \
            biosdisk part_msdos ext2 normal loadenv search test serial terminal "${@:3}"
    } >"$disk"
    truncate --size 257M "$disk"
    printf '%s\n' 'label: dos' 'start=1MiB, size=256MiB, bootable' | sfdisk --quiet --wipe never "$disk"
    mkfs.ext4 -q -F -b 4096 -L nixos -E offset=1048576 -d "$root" "$disk" 256M
}

# Usage: efi_disk DISK ROOT
# A GPT disk with ROOT in its first partition. The files in ROOT/boot move to the second, the EFI system partition.
efi_disk() {
    local disk=$1 root=$2
    truncate --size 322M "$disk"
    printf '%s\n' 'label: gpt' 'start=1MiB, size=256MiB' 'start=257MiB, size=64MiB, type=uefi' | sfdisk --quiet "$disk"
    mformat -i "$disk@@257M" -F -T $((64 * 2048)) ::
    mcopy -i "$disk@@257M" -s "$root"/boot/* ::
    rm -r "${root:?}"/boot/*
    mkfs.ext4 -q -F -b 4096 -L nixos -E offset=1048576 -d "$root" "$disk" 256M
}

# Usage: boot SECONDS DISK CONSOLE_LOG QEMU_OPTION...
# Emulation, because nested KVM is often broken. The kernel has NVMe built in, and so needs no initrd.
boot() {
    timeout --foreground "$1" qemu-system-x86_64 -accel tcg -m 384 -nic none -vga none -display none -monitor none \
        -serial "file:$3" -drive "file=$2,format=raw,if=none,id=disk" -device nvme,drive=disk,serial=1 "${@:4}"
}

# Usage: fail LOG MESSAGE
fail() {
    cat "$1"
    echo "$2" >&2
    exit 1
}
