#!/bin/sh
# ssh does not pass BatchMode on to the ssh that it starts for a jump host, so that one runs this program to prompt.
# Any answer, even an empty one, would count as a wrong password. End that ssh instead.
[ "$SSH_ASKPASS_PROMPT" = none ] && exit 0 # only a notification, such as "touch your key"
case $1 in "Enter passphrase for key"*) exit 1 ;; esac # ssh goes on with its next key
printf 'a jump host asks for input: %s\n' "$(printf %s "$1" | head -n 1)" >&2
kill -KILL $PPID
exit 1
