printf 'FROM_DOT_ENV=dot\nFROM_SHELL=overridden\nCOMPOSE_PROFILES=enabled\n' >.env
echo password >password.txt
