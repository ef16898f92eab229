@echo off
>&2 echo sotbus does not run on Windows; install it in WSL: https://learn.microsoft.com/windows/wsl
exit /b 1
